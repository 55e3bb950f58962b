"""Delays each packet between two ports of 127.0.0.1, in a private network namespace. It needs root.

Not every kernel has `netem`. So the namespace routes its local packets through a TUN device, and this program writes
each one back after the delay. That treats TCP and UDP alike.
"""

import collections
import ctypes
import fcntl
import os
import struct
import sys
import time
from pathlib import Path

from common import run

DEVICE = "delay"
CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
# IFF_TUN and IFF_NO_PI: the device carries bare IP packets.
TUN_FLAGS = 0x1001
PACKET_BYTES_MAX = 65535


def enter_delayed_network(delay_us: int) -> list[object]:
    """Moves this thread and its later children into a new network. Returns the command that carries its packets."""
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        sys.exit(f"cannot create a network namespace: {os.strerror(ctypes.get_errno())}")
    for command in (
        "link set lo up",
        f"tuntap add mode tun {DEVICE}",
        f"link set {DEVICE} mtu {PACKET_BYTES_MAX} txqueuelen 10000 up",
        f"route add default dev {DEVICE} src 127.0.0.1 table 100",
        # Packets of local programs take the device. Those that return from it find the local address.
        "rule add preference 10 iif lo lookup 100",
        "rule add preference 20 lookup local",
        "rule delete preference 0",
    ):
        run("ip", *command.split(), capture_output=True)
    for setting, value in ("route_localnet", "1"), ("accept_local", "1"), ("rp_filter", "0"):
        for device in "all", DEVICE:
            Path(f"/proc/sys/net/ipv4/conf/{device}/{setting}").write_text(value)
    return [sys.executable, __file__, delay_us]


def carry_packets(delay_ns: int) -> None:
    """Spins until the parent process has ended."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), TUN_FLAGS))
    print("ready", flush=True)
    waiting: collections.deque[tuple[int, bytes]] = collections.deque()
    parent = os.getppid()
    while os.getppid() == parent:
        while waiting and waiting[0][0] <= time.monotonic_ns():
            os.write(device, waiting.popleft()[1])
        try:
            packet = os.read(device, PACKET_BYTES_MAX)
        except BlockingIOError:
            continue
        waiting.append((time.monotonic_ns() + delay_ns, packet))


if __name__ == "__main__":
    carry_packets(1000 * int(sys.argv[1]))
