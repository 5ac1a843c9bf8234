"""Long tests that install other people's programs, and run them unchanged on three processes: `make programs`."""
