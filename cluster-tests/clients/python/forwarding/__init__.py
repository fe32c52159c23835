"""Cases for shovels, federation, transfer and cut-over."""
