"""The parts of ``check_state_machine``."""
