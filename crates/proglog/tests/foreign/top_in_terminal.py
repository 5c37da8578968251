"""`proglog top` in a terminal, while records are produced. The server has more topics than fit, and a hostile group."""

import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import sys
import termios

proglog, server, server_process = sys.argv[1:]
signal.alarm(120)
top, terminal = pty.fork()
if top == 0:
    # Jobs in the background inherit that it is ignored.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.execve(proglog, [proglog, "top", "--server", server, "--interval", "0.1"], {"TERM": "xterm"})


def read_until(end):
    read = b""
    while not read.endswith(end):
        read += os.read(terminal, 1)
    return read.removesuffix(end).decode()


def page_with(pattern):
    while True:
        page = read_until(b"\x1b[J").removeprefix("\x1b[H").replace("\x1b[K", "").replace("\r\n", "\n")
        assert not re.search("[\x00-\x09\x0b-\x1f\x7f-\x9f]", page), repr(page)
        if re.search(pattern, page, re.MULTILINE):
            return page


assert read_until(b"\x1b[?7l").startswith("\x1b[?1049h")
assert "more" not in page_with(r"^evil\S+ +3$")
fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("HHHH", 16, 80, 0, 0))
page = page_with(r"^and \d+ more$")
assert len(page.splitlines()) == 16 and "evil" in page, page

subprocess.run([proglog, "produce", "--server", server, "orders"], input=b"one\ntwo\n", check=True)
page_with(r"^topic .*\norders +[1-9]")
page_with(r"^commit +- [\s\S]*^evil\S+ +5$")

os.kill(int(server_process), signal.SIGKILL)
page_with("could not connect")
os.write(terminal, b"\x03")
read_until(b"\x1b[?25h\x1b[?1049l")
assert os.waitpid(top, 0)[1] == 0
