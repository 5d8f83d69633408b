"""Letters: durable messages between applications. Read `letters.py` first.

`outbox.py` retransmits each letter until the receiver acknowledges it with a receipt. `mailbox.py`
discards duplicates and stores received letters until an application has read them, so each letter
is delivered once. `receipts.py` sends the receipts, and `quotas.py`
limits how many letters either side holds.
"""
