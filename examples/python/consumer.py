import os

from sluice_client import Client

Client(os.getenv("SLUICE_URL", "http://localhost:8080").split(",")).consume(
    "orders",
    lambda record: print(record.partition, record.offset, record.value, flush=True),  # do your work here
    group="example-python",
    auto_offset_reset="earliest",
)
