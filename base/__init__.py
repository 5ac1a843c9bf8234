"""What every part shares: errors, values, the settings reader, time and logging."""
