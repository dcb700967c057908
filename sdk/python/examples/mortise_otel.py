"""Reports a client's locks to OpenTelemetry. Copy this file, and pass hook=OtelTrace to the client."""

import threading
import time
from collections import Counter

from opentelemetry import metrics, trace

import mortise

BUCKETS = [0.001, 0.01, 0.1, 1, 10, 100]
REASONS = "closed deadline denied expired forced max_hold released_by_token revoked strict_only unconfirmed"

tracer, meter = trace.get_tracer("mortise"), metrics.get_meter("mortise")
wait_time = meter.create_histogram("mortise.acquire.duration", "s", explicit_bucket_boundaries_advisory=BUCKETS)
hold_time = meter.create_histogram("mortise.hold.duration", "s", explicit_bucket_boundaries_advisory=BUCKETS)
holds = meter.create_up_down_counter("mortise.holds")

# A rate shows the first loss only if the counter has started at 0. OpenTelemetry would drop a 0 that is added before
# the application has set its provider, so this module keeps the counts.
losses = Counter({(tier, reason): 0 for tier in ("strict", "fast") for reason in REASONS.split()})
losses_lock = threading.Lock()


def observe_losses(_options):
    counts = dict(losses).items()
    return [metrics.Observation(n, {"mortise.tier": tier, "mortise.reason": reason}) for (tier, reason), n in counts]


meter.create_observable_counter("mortise.losses", [observe_losses])


class OtelTrace(mortise.Trace):
    def __init__(self, info):
        self.info = info
        self.labels = {"mortise.mode": info.mode, "mortise.tier": info.tier}

    def acquired(self, token, waited, error):
        if error is None:
            outcome = "granted"
            holds.add(1, self.labels)
        else:
            outcome = "busy" if isinstance(error, mortise.HeldError) else "failed"
        self.record("mortise.acquire", wait_time, waited, outcome)

    def ended(self, held, reason):
        holds.add(-1, self.labels)
        if reason != "released":
            with losses_lock:
                losses[self.info.tier, reason] += 1
        self.record("mortise.hold", hold_time, held, "released" if reason == "released" else "lost")

    def record(self, name, histogram, seconds, outcome):
        labels = {**self.labels, "mortise.outcome": outcome}
        histogram.record(seconds, labels)
        span = tracer.start_span(name, attributes=labels, start_time=time.time_ns() - int(seconds * 1e9))
        span.set_attribute("mortise.lock", self.info.name)  # names are unbounded, so they appear only on spans
        if outcome in ("failed", "lost"):
            span.set_status(trace.StatusCode.ERROR, outcome)
        span.end()
