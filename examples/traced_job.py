"""Trace each run of a job with OpenTelemetry. Needs `pip install opentelemetry-sdk`."""

import tempfile
from datetime import datetime

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

import coord

provider = TracerProvider()
exporter = ConsoleSpanExporter(formatter=lambda span: f"span {span.name} with {', '.join(span.attributes)}\n")
provider.add_span_processor(SimpleSpanProcessor(exporter))
tracer = provider.get_tracer(__name__)

with tempfile.TemporaryDirectory() as directory, coord.open(data_dir=directory) as here:

    @here.schedule("reports/yearly", "@yearly")
    def send_report(due: datetime, hold: coord.Hold) -> None:
        # Only the worker that runs the job creates a span. The span records an exception, and re-raises it for coord.
        attributes = {"job.due": due.isoformat(), "job.worker": here.name, "job.token": hold.token}
        with tracer.start_as_current_span("reports/yearly", attributes=attributes):
            here.config["reports/last"] = due.year

    send_report.trigger()
