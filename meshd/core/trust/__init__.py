"""Certificate-based trust: which nodes may link and whose statements are accepted.

Read `trust.py` first. `policy.py` holds this node's trust configuration, and `certificates.py`
signs and verifies individual certificates. `operator_keys.py` decides which keys are one operator.
"""
