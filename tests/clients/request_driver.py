"""The driver of `requests.rs` for the caller in Python."""

import importlib
import os
import sys
from concurrent.futures import ThreadPoolExecutor

import tercet

recipe = importlib.import_module("caller")
results = os.open(os.environ["RESULTS"], os.O_WRONLY | os.O_APPEND)
while True:
    try:
        caller = recipe.Caller(timeout=int(os.environ["TIMEOUT_MS"]) / 1000)
        break
    except tercet.Unavailable:
        pass


def call(line: str) -> None:
    id, body = line.rstrip("\n").split(" ")
    result = "Timeout"
    while result == "Timeout":
        try:
            result = caller.request(id if "@" in id else id + os.environ["EXPIRY"], body.encode()).decode()
        except TimeoutError:
            pass
        except (ValueError, tercet.Error, recipe.Failed, recipe.IdReused, recipe.Forgotten) as error:
            result = f"{type(error).__name__}({error})"
        os.write(results, f"{id} {result}\n".encode())


with ThreadPoolExecutor(16) as threads:
    for line in sys.stdin:
        threads.submit(call, line)
caller.close()
