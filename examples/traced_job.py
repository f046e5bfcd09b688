"""Trace all background work with OpenTelemetry. Needs `pip install opentelemetry-sdk`."""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor
from opentelemetry.trace import get_current_span

import coord

provider = TracerProvider()
exporter = ConsoleSpanExporter(formatter=lambda span: f"span {span.name} with {', '.join(span.attributes)}\n")
provider.add_span_processor(SimpleSpanProcessor(exporter))
tracer = provider.get_tracer(__name__)

with coord.from_env(data_dir="shared") as here:

    @here.wrap_work
    @contextmanager
    def traced(work: coord.Work) -> Iterator[None]:
        # Surrounds each run, leader function and shard function. The span also records the function's exception.
        with tracer.start_as_current_span(work.name, attributes={"work.kind": work.kind, "work.worker": here.name}):
            yield

    @here.schedule("reports/yearly", "@yearly", tz="UTC")
    def send_report(due: datetime) -> None:
        get_current_span().set_attribute("job.due", due.isoformat())
        here.config["reports/last"] = due.year

    send_report.trigger()
