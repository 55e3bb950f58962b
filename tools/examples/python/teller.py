"""Calls the service `ledger`, which replies with the sender's new balance."""

import tercet

with tercet.Cluster().caller("ledger") as caller:
    print(caller.call("transfers", "carol dave 20").body)
    for amount in 1, 2:
        caller.send("transfers", f"carol dave {amount}")  # doesn't wait for the reply
    while reply := caller.poll():  # in the order of the calls
        print(reply.body)
