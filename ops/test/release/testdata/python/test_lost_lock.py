import mortise
import pytest
from mortise.testing import DevServer


def test_forced_release_loses_the_lock():
    with DevServer() as server:
        grant = server.client().lock("invoice/INV-7")
        server.force_release("invoice/INV-7")
        with pytest.raises(mortise.LostError):
            grant.check()
