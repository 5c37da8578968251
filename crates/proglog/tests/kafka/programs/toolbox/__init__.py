"""The parts of tools.py."""
