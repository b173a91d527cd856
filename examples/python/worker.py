import os

from sluice_client import Client, Message

def work(message: Message) -> None:
    # Do your work here. After an exception, only this message comes again, and finally becomes a dead letter.
    print(message.partition, message.offset, {**message.value}, flush=True)

client = Client(os.getenv("SLUICE_URL", "http://localhost:8080").split(","))
client.work("example-python-jobs", work, topics=["events"])
