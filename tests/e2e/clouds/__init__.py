"""Offloading to emulators of Azure's and Google's stores."""
