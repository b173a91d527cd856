"""Controls a headless Chromium through its DevTools protocol. Each message is JSON, followed by a zero byte.
Chromium reads them from file descriptor 3, and writes to 4."""

import base64
import fcntl
import json
import os
import select
import subprocess
import time

from live import Failure

OPTIONS = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"]
# In seconds.
RESPONSE_TIMEOUT = 120


class Browser:
    """A browser with one page."""

    def __init__(self, program, folder, url):
        requests, self.requests = pipe()
        self.responses, responses = pipe()
        with (folder / "chromium.log").open("ab") as log:
            # The shell moves the pipes to the descriptors that Chromium uses.
            shell = ["bash", "-c", f'exec "$@" 3<&{requests} 4>&{responses}', "-"]
            options = ["--window-size=1280,1400", "--remote-debugging-pipe", f"--user-data-dir={folder}/chromium"]
            command = [*shell, program, *OPTIONS, *options]
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[requests, responses]
            )
        os.close(requests)
        os.close(responses)
        self.number, self.session, self.received = 0, None, b""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        attached = self.call("Target.attachToTarget", targetId=target, flatten=True)
        self.session = attached["sessionId"]
        # This returns when scripts run in the new page.
        self.call("Page.navigate", url=url)

    def call(self, method, **parameters):
        """Sends a command and returns its result."""
        self.number += 1
        message = {"id": self.number, "method": method, "params": parameters}
        if self.session:
            message["sessionId"] = self.session
        os.write(self.requests, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + RESPONSE_TIMEOUT
        while True:
            response = self.next_message(deadline)
            # Other messages are events.
            if response.get("id") == self.number:
                if "error" in response:
                    raise Failure(f"chromium refuses {method}: {response['error']}")
                return response["result"]

    def next_message(self, deadline):
        while b"\0" not in self.received:
            ready, _, _ = select.select([self.responses], [], [], max(0, deadline - time.monotonic()))
            part = os.read(self.responses, 1 << 16) if ready else b""
            if not part:
                raise Failure("chromium does not respond")
            self.received += part
        message, _, self.received = self.received.partition(b"\0")
        return json.loads(message)

    def run(self, script):
        """Runs a script in the page, waits until its promise is settled, and returns the value."""
        done = self.call("Runtime.evaluate", expression=script, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in done:
            raise Failure(f"a script has failed in the page: {done['exceptionDetails']['text']}")
        return done["result"].get("value")

    def save_picture(self, file):
        """Saves the visible part of the page as a PNG."""
        picture = self.call("Page.captureScreenshot")
        file.write_bytes(base64.b64decode(picture["data"]))

    def stop(self):
        self.process.terminate()
        try:
            self.process.wait(20)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
        os.close(self.requests)
        os.close(self.responses)


def pipe():
    """Creates a pipe whose descriptors cannot be confused with the two of Chromium."""
    low = os.pipe()
    high = [fcntl.fcntl(end, fcntl.F_DUPFD_CLOEXEC, 10) for end in low]
    for end in low:
        os.close(end)
    return high
