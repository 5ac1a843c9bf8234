"""What a server process of our own needs: signals, logging, telemetry and its supervisor."""
