"""Quix Streams with its defaults: defaults.py GATEWAY publish VALUE..., or GATEWAY earliest|latest COUNT."""

import sys

from quixstreams import Application

GATEWAY, ACTION, *ARGUMENTS = sys.argv[1:]
RESET = "latest" if ACTION == "publish" else ACTION
app = Application(broker_address=GATEWAY, consumer_group="readers", auto_offset_reset=RESET)
topic = app.topic("new", value_deserializer="str")
if ACTION == "publish":
    with app.get_producer() as producer:
        for value in ARGUMENTS:
            producer.produce(topic.name, value)
else:
    app.dataframe(topic).update(print)
    app.run(count=int(ARGUMENTS[0]))
