"""Planned maintenance, judged by the section of that name in the manual's guarantees.

`under_load.py` runs numbered traffic through each command. To add a feature's client to it, write a subclass of `Flow`
and list it in `flows.all_flows`. A new protocol needs a subclass of `Client`. `stops.py` has cases for single rules.
"""
