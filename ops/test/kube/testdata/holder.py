"""Usage: holder.py TTL NAME...

Holds the locks, and prints each grant as `mortise lock hold` does. Fails as soon as one is lost.
"""

import json
import sys

import mortise

ttl, *names = sys.argv[1:]
with mortise.Client.from_env(ttl=float(ttl)) as client:
    grants = {name: client.lock(name, timeout=60) for name in names}
    for name, grant in grants.items():
        print(json.dumps({"name": name, "token": grant.token}, separators=(",", ":")), flush=True)
    while True:
        for grant in grants.values():
            grant.wait(0.05)
            grant.check()
