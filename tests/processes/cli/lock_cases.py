"""Runs `flock`, `timeout` and `tercet lock` through one table of cases, with and without a terminal.

The argument is the program `tercet`. Its lock lasts an hour, so a case that doesn't release it stops the next one.
`NODE_PID` is the process of the cluster's only node.
"""

import contextlib
import os
import pty
import re
import resource
import signal
import socket
import subprocess
import sys
import termios
import time
import tty
from pathlib import Path
from shlex import quote
from typing import NamedTuple

# Each case has its own limit, because all cases together can take over a minute on a busy machine.
LIMIT_S = 60
WRAPPERS = {
    "flock": "flock --close job.lock",
    "timeout": "timeout --foreground 1h",
    "timeout for a group": "timeout 1h",
    "tercet": f"{sys.argv[1]} lock job --timeout 60s --expire 1h --",
}
BOTH = ("flock", "timeout")
# Without a terminal, this is SIGINT for the process group.
CTRL_C = 0
# A busy machine can delay the node's answer to a release, and the end of a command after a signal for its group.
WARNINGS = re.compile("^.*(warning: (the release of|signal .* (seems|also goes))|; retrying for).*\n", re.MULTILINE)

READY = "python3 -c 'import signal as s; s.signal(2, s.SIG_DFL); print(\"ready\", flush=True); s.pause()'"
TRAP = "exec $W sh -c 'trap \"echo got it; exit 9\" {}; echo ready; while sleep 0.05; do :; done'"
CLEAN_UP = "import time\ntry:\n print('ready', flush=True)\n while 1: time.sleep(0.05)\nexcept: time.sleep(0.2); print('clean')"
SYSTEM = f"import os; os.system({'exec ' + READY!r})"
# A busy machine can repeat a signal, but not each one.
SIGNAL_GROUP = """import os, signal as s
s.pthread_sigmask(s.SIG_BLOCK, [1])
def has_echo():
    os.killpg(0, 1)
    s.sigwait([1])
    return s.sigtimedwait([1], 0.3)
print('echo' if all(has_echo() for _ in range(30)) else 'no echo')"""
BURST = """import os, signal as s
s.pthread_sigmask(s.SIG_BLOCK, [s.SIGRTMIN])
for _ in range(50): os.kill(os.getsid(0), s.SIGRTMIN)
for _ in range(50): s.sigwait([s.SIGRTMIN])
print('all have arrived')"""
PAUSE_WORKER = """sleep 600 & kill -STOP $!; trap 'got=1' HUP; kill -HUP $PPID
until [ $got ]; do sleep 0.3; done; grep State /proc/$!/status; kill -9 $!; wait"""
# The background process answers only when the wrapper has ended.
LEAVE = "mkfifo a b; $W sh -c 'cat <a >b & exit {}'; code=$?; echo alive >a; echo $code $(cat b); rm a b"


class Case(NamedTuple):
    # The programs that do the same as `tercet lock`.
    models: tuple[str, ...]
    # For Bash. `$W` is the wrapper.
    script: str
    # The end of the output.
    output: str
    # The exit code of the script, or the negative signal that ends it.
    code: int = 0
    # The script's process gets this signal after the word `ready`.
    sent: int | None = None
    needs_terminal: bool = False


CASES = [
    *(Case(BOTH, LEAVE.format(code), f"{code} alive") for code in (0, 130, 255)),
    Case(BOTH, "$W sh -c 'kill $$'; echo $?", "143"),
    Case(("flock",), "exec $W sh -c 'kill -INT $$'", "", 130),
    Case(BOTH, "$W sh -c 'read line; echo read $line'", "read input"),
    # The node stalls during the release, as on a busy machine.
    Case((), "$W sh -c 'kill -STOP $NODE_PID'; echo $?; kill -CONT $NODE_PID", "0"),
    Case(BOTH, "trap '' CHLD; exec $W sh -c 'exit 7'", "", 7),
    Case(("flock",), "trap '' HUP; $W sh -c 'kill -HUP $$; echo ignored'", "ignored"),
    Case(BOTH, "trap '' PIPE; $W sh -c 'kill -PIPE $$; echo ignored'", "ignored"),
    Case(BOTH, "$W echo lost >&- || echo failed", "failed"),
    Case(
        ("timeout for a group",), f"exec $W bash -c {quote(READY + '; echo 2')}", "ready", -signal.SIGINT, signal.SIGINT
    ),
    Case(BOTH, "sleep 600 & kill -STOP $!; $W sleep 0.1; kill $!; kill -CONT $!; wait $!; echo $?", "143"),
    Case(BOTH, "$W sh -c 'kill -TSTP $$; echo no job control'", "no job control"),
    Case(("flock",), "$W timeout 0.3 sh -c 'read line; true'; echo $?", "124", needs_terminal=True),
    Case(("timeout",), "$W sh -c 'sleep 0.2; kill $PPID; exec sleep 600'; echo $?", "143"),
    Case(
        BOTH,
        "mkfifo c; $W sh -c ': >c; exec sleep 600' & cat c; rm c; kill $(</proc/$!/task/$!/children); wait $!; echo $?",
        "143",
    ),
    Case((), f"exec $W python3 -c {quote(SIGNAL_GROUP)}", "no echo"),
    Case((), "exec $W sh -c '(kill -STOP $$; sleep 0.1; kill 0) & wait'", "", 143),
    Case((), f"exec $W python3 -c {quote(BURST)}", "all have arrived"),
    Case(BOTH, "trap '' XFSZ; $W sh -c 'kill -XFSZ $$; echo ignored'", "ignored"),
    Case((), f"exec $W sh -c {quote(PAUSE_WORKER)}", "(stopped)"),
    Case(BOTH, "stty tostop; $W mistyped || echo failed", "failed"),
    Case(("flock",), f"$W {READY}; echo step 2", "ready", -signal.SIGINT, CTRL_C),
    Case(("timeout",), f"exec $W setsid {READY}", "ready", -signal.SIGINT, CTRL_C),
    *(
        Case(("timeout",), TRAP.format(int(number)), "got it", 9, number)
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
    ),
    Case((), f"exec $W ${{W/ job / inner }} python3 -c {quote(CLEAN_UP)}", "clean", 0, signal.SIGINT),
    Case(("timeout for a group",), f"exec $W python3 -c {quote(SYSTEM)}", "ready", 0, signal.SIGINT),
    Case(
        (),
        f"exec $W xargs python3 -c {quote(CLEAN_UP)} </dev/null",
        "clean",
        -signal.SIGINT,
        CTRL_C,
        needs_terminal=True,
    ),
    Case(
        (),
        "exec $W xargs sh -c 'echo ready; exec sleep 600' </dev/null",
        "ready",
        -signal.SIGINT,
        signal.SIGINT,
    ),
    # `flock` and `timeout` die of these signals, and their command continues.
    *(Case((), TRAP.format(int(number)), "got it", 9, number) for number in (signal.SIGUSR1, signal.SIGRTMAX)),
    Case((), f"exec $W {READY}", "ready", 128 + signal.SIGUSR2, signal.SIGUSR2),
]


def start(script, wrapper, has_terminal):
    """Returns the id of a new session, and the other end of its standard streams."""
    outer, inner = pty.openpty() if has_terminal else (end.detach() for end in socket.socketpair())
    if has_terminal:
        # The echo of the input could come at any time.
        modes = termios.tcgetattr(inner)
        modes[tty.LFLAG] &= ~termios.ECHO
        # Otherwise Ctrl-C discards the output that waits.
        modes[tty.LFLAG] |= termios.NOFLSH
        termios.tcsetattr(inner, termios.TCSANOW, modes)
    os.write(outer, b"input\n")
    pid = os.fork()
    if pid == 0:
        if has_terminal:
            os.login_tty(inner)
        else:
            os.setsid()
            for stream in range(3):
                os.dup2(inner, stream)
        for number in signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGPIPE:
            signal.signal(number, signal.SIG_DFL)
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        os.execvpe("bash", ["bash", "-c", script], {**os.environ, "W": wrapper})
    os.close(inner)
    return pid, outer


def read(stream):
    # A terminal reports its end as an error.
    with contextlib.suppress(OSError):
        return os.read(stream, 4096).decode()
    return ""


def check(case, wrapper, has_terminal):
    pid, stream = start(case.script, wrapper, has_terminal)
    output = ""
    signal.alarm(LIMIT_S)
    try:
        while "ready" not in output and (piece := read(stream)):
            output += piece
        if "ready" in output:
            wait_until_asleep(pid)
        if case.sent == CTRL_C and has_terminal:
            os.write(stream, b"\x03")
        elif case.sent == CTRL_C:
            os.killpg(pid, signal.SIGINT)
        elif case.sent:
            os.kill(pid, case.sent)
        while piece := read(stream):
            output += piece
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    except AssertionError as error:
        os.killpg(pid, signal.SIGKILL)
        raise AssertionError(f"the case hangs after the output {output!r}") from error
    signal.alarm(0)
    os.close(stream)
    delete_unreleased_locks(output)
    output = WARNINGS.sub("", output)
    assert (code, output.rstrip().endswith(case.output)) == (case.code, True), (code, output)


def delete_unreleased_locks(output):
    """`tercet lock` waits only a second for its release. If it warns of that, the next case could wait for an hour."""
    for name in re.findall("warning: the release of the lock '(.*?)'", output):
        subprocess.run([sys.argv[1], "table", "delete", "locks", name, "--timeout", "60s"], check=True)
        unreleased_locks.append(name)


def report_hang(_number, _frame):
    raise AssertionError(f"no end within {LIMIT_S} s")


def wait_until_asleep(pid):
    """`timeout` passes a signal on only when it has returned from `fork`."""
    while ") S " not in Path(f"/proc/{pid}/stat").read_text():
        time.sleep(0.01)


unreleased_locks = []
signal.signal(signal.SIGALRM, report_hang)
for case in CASES:
    for name in *case.models, "tercet":
        for has_terminal in [True] if case.needs_terminal else [False, True]:
            print(name, "with" if has_terminal else "without", "a terminal:", case.script, flush=True)
            check(case, WRAPPERS[name], has_terminal)
assert len(unreleased_locks) < len(CASES) / 2, "a busy machine delays only some releases"
