import asyncio
import os
from functools import partial

from sluice_client import AsyncClient, Reject

IN_STOCK = ("Teapot", "Green tea", "Two cups")


async def answer_order(sluice, order):
    # The customer names the reply topic, and must not make the shop write to `purchases`.
    if order.headers.get("kafka_replyTopic") != "answers":
        raise Reject("the reply topic must be answers")
    is_accepted = order.value in IN_STOCK
    print(f"{order.key} orders {order.value}: {'accepted' if is_accepted else 'sold out'}", flush=True)
    await sluice.reply(order, {"key": order.key, "value": {"item": order.value, "accepted": is_accepted}})


def to_purchase(payment):
    status = {"payment.succeeded": "paid", "payment.refunded": "refunded"}[payment.value["type"]]
    return {"topic": "purchases", "key": payment.key, "value": {**payment.value["order"], "status": status}}


async def send_mail(purchase):
    if os.path.exists(os.environ.get("MAIL_OUTAGE_FILE", "")):
        raise ConnectionError("the mail server is down")
    await asyncio.sleep(1 if purchase.value["status"] == "paid" else 0)  # a slow mail server
    print("mail to {}: order {id} is {status}".format(purchase.key, **purchase.value), flush=True)


async def main():
    async with AsyncClient(os.environ["SLUICE_URL"]) as sluice:
        await asyncio.gather(
            sluice.work("checkouts", partial(answer_order, sluice), topics="checkouts", order="key", concurrency=8),
            sluice.transform("payments", to_purchase, group="shop", auto_offset_reset="earliest"),
            sluice.work("mails", send_mail, topics="purchases", order="key", concurrency=8),
        )


asyncio.run(main())
