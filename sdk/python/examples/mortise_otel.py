"""Reports a client's locks to OpenTelemetry. Copy this file, and pass hook=OtelTrace to the client."""

import time

from opentelemetry import metrics, trace

import mortise

BUCKETS = [0.001, 0.01, 0.1, 1, 10, 100]

tracer, meter = trace.get_tracer("mortise"), metrics.get_meter("mortise")
wait_time = meter.create_histogram("mortise.acquire.duration", "s", explicit_bucket_boundaries_advisory=BUCKETS)
hold_time = meter.create_histogram("mortise.hold.duration", "s", explicit_bucket_boundaries_advisory=BUCKETS)
holds = meter.create_up_down_counter("mortise.holds")
losses = meter.create_counter("mortise.losses")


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
            losses.add(1, {"mortise.tier": self.info.tier, "mortise.reason": reason})
        self.record("mortise.hold", hold_time, held, "released" if reason == "released" else "lost")

    def record(self, name, histogram, seconds, outcome):
        labels = {**self.labels, "mortise.outcome": outcome}
        histogram.record(seconds, labels)
        span = tracer.start_span(name, attributes=labels, start_time=time.time_ns() - int(seconds * 1e9))
        span.set_attribute("mortise.lock", self.info.name)  # names are unbounded, so they appear only on spans
        if outcome in ("failed", "lost"):
            span.set_status(trace.StatusCode.ERROR, outcome)
        span.end()
