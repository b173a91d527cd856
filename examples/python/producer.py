import os

from sluice_client import Client, NewRecord

client = Client(os.getenv("SLUICE_URL", "http://localhost:8080").split(","))
records = [NewRecord(key=f"python-{number}", value={"number": number}) for number in range(10)]
# After a lost response, `resend_unknown` prefers a duplicate to an error.
for written in client.produce("events", records, resend_unknown=True):
    print(written)
