"""Follows a topic with curl or httpx, and continues after each error. The arguments: the client, a URL, a file for the bodies."""

import json
import pathlib
import subprocess
import sys
import time

import httpx


def read_with_curl(url):
    with subprocess.Popen(["curl", "--noproxy", "*", "-fsN", url], stdout=subprocess.PIPE) as curl:
        yield from (line for line in curl.stdout if line.endswith(b"\n"))
    if curl.returncode != 0:
        raise ConnectionError


def read_with_httpx(url):
    with httpx.stream("GET", url, timeout=None, trust_env=False) as answer:
        yield from answer.raise_for_status().iter_lines()


client, url, file = sys.argv[1:]
read = {"curl": read_with_curl, "httpx": read_with_httpx}[client]
offset = 1
with pathlib.Path(file).open("w", buffering=1, encoding="utf-8") as out:
    while True:
        try:
            for event in map(json.loads, read(f"{url}&follow=true&from={offset}")):
                if "error" not in event:
                    print(event["body"], file=out)
                    offset = event["offset"] + 1
        except (ConnectionError, httpx.HTTPError):
            time.sleep(0.2)
        else:
            sys.exit("a cut answer has looked complete")
