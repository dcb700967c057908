"""The protocol of a client, without clocks, threads or I/O.

A driver owns an Engine and calls it from one thread. It sets the time, passes in an operation or the result of an
effect, runs the scheduler, and performs the effects that have accumulated. Comments cite the rules H1 to H22 of
docs/reference/client-protocol.md.
"""
