"""Checks of the release files in emulated machines. scripts/checks/check_guests.sh runs them."""
