"""SWIM-style membership, adapted to links that come and go according to a contact plan.

It decides whether each node is alive, suspect, gone (declared dead) or has left. Read
`membership.py` first. `suspicions.py` records which nodes suspect which, and `sky_switch.py`
excuses the neighbours that have switched to a new version of the sky first.
"""
