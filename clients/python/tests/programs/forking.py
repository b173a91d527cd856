"""Uses one client before a fork, and then in both processes at the same time."""

import os
import sys

if sys.argv[1] == "gevent":
    from gevent import monkey

    monkey.patch_all()

from sluice_client import Client

client = Client(os.environ["SLUICE_URL"], token=lambda: "secret")
topic = os.environ["TOPIC"]
client.produce(topic, {"value": "before"})
child = os.fork()
for _ in range(20):
    client.produce(topic, {"value": "parent" if child else "child"})
if child:
    # The child closes its client at its exit.
    _, status = os.waitpid(child, 0)
    client.produce(topic, {"value": "after"})
    sys.exit(os.waitstatus_to_exitcode(status))
