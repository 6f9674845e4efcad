"""Checks of the release files in emulated machines. scripts/check_guests.sh runs them."""
