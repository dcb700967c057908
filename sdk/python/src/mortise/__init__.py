"""Client for the Mortise distributed lock service.

    with mortise.Client(["http://127.0.0.1:7421"]) as client, client.lock("invoice/INV-7") as grant:
        pay(fencing_token=grant.token)

Durations are in seconds. Comments cite the rules H1 to H14 of docs/client-protocol.md.
"""

from ._client import Client, Holder, LockInfo, Mode, Tier
from ._errors import DeniedError, HeldError, InvalidError, LostError, MortiseError, QuotaError, UnavailableError
from ._grant import Grant

__all__ = [
    "Client", "DeniedError", "Grant", "HeldError", "Holder", "InvalidError", "LockInfo", "LostError", "Mode",
    "MortiseError", "QuotaError", "Tier", "UnavailableError",
]
