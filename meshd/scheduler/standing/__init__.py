"""Standing jobs, which run a program on each new file of a node, whether or not it is in contact.

`member` runs each file as an ordinary job that never leaves the node, and holds the result.
`origin` sends the orders and collects the results. `courier` has the timeouts of the messages
between the two.
"""
