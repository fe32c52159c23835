"""Checks of what released versions stored. The READMEs in ../../../data say what that is."""
