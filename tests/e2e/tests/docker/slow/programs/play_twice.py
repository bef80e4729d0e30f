"""Runs a playbook twice. The second run must change nothing."""

import os
import pathlib
import subprocess
import sys

PLAYBOOK = pathlib.Path(__file__).with_name("playbook.yaml")


def play():
    command = [sys.executable, "-m", "ansible", "playbook", "--diff", "-i", "localhost,", str(PLAYBOOK)]
    command += ["-e", f"ansible_python_interpreter={sys.executable}"]
    ended = subprocess.run(
        command,
        env={**os.environ, "LC_ALL": "C.UTF-8"},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    assert ended.returncode == 0, ended.stdout
    return ended.stdout


first = play()
assert "changed=6 " in first, first
second = play()
assert "changed=0 " in second, second
print("done")
