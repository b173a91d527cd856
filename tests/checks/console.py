"""What the cases of tests/checks/check-console work with: the page, and the programs that use the cluster."""

import contextlib
import itertools
import json
import math
import secrets
import threading
import time

import live
from live import Failure

MARKUP = "<b id=injected>bold</b>"
KEYS = {name: "sluice_" + secrets.token_urlsafe(32) for name in ("on-call", "viewer", "shop", "mail-team")}

# Runs before the scripts of the page, and notes all that goes wrong there.
WATCH = """
window.faults = [];
addEventListener('error', event => faults.push(event.message));
addEventListener('unhandledrejection', event => faults.push(String(event.reason)));
addEventListener('securitypolicyviolation', event => faults.push(`the policy refuses ${event.blockedURI}`));
"""

SIZES = {"laptop": (1360, 860), "phone": (390, 844)}

# The node serves the next POST, and the page gets no response.
LOSE_NEXT_POST = """(original => void (window.fetch = async (path, options) => {
    const response = await original(path, options);
    if (options.method !== 'POST') return response;
    window.fetch = original;
    throw new TypeError('Failed to fetch');
}))(window.fetch.bind(window))"""


def admin(harness, method, path, body=None):
    """Sends a request of somebody else who is on call, which must succeed. Returns its body."""
    headers = {"Authorization": f"Bearer {KEYS['on-call']}"}
    status, response = live.request(method, f"{harness.nodes[0].admin_url}/api/{path}", body, headers)
    if status >= 300:
        raise Failure(f"{method} {path}: {status} {response}")
    return response


class Clients:
    """The programs that use the cluster. Each runs in a thread, and uses the first node that responds."""

    def __init__(self, harness):
        self.nodes, self.is_over = harness.nodes, threading.Event()
        harness.cleanup.callback(self.is_over.set)

    def ask(self, path, body=None, address="10.0.3.7"):
        headers = {"Authorization": f"Bearer {KEYS['shop']}", "X-Forwarded-For": address}
        for node in self.nodes:
            with contextlib.suppress(Failure):
                status, response = live.request("POST", f"{node.url}/api/{path}", body or {}, headers)
                return response if status < 300 else None

    def repeat(self, seconds, work):
        def run():
            while not self.is_over.wait(seconds):
                work()

        threading.Thread(target=run, daemon=True).start()

    def subscribe(self, name, group, topic, **options):
        body = {
            "consumer_id": name,
            "group_id": group,
            "topics": [topic],
            "auto_offset_reset": "earliest",
            "session_timeout_ms": 3_600_000,
            **options,
        }
        live.wait(f"{name} is subscribed", lambda: self.ask("consumers/subscribe", body), 90)

    def consume(self, name, address, commits=True, pause=1, records=500):
        def poll():
            response = self.ask(f"consumers/{name}/consume", {"timeout_ms": 5000, "max_records": records}, address)
            if commits and response and response["records"]:
                self.ask(f"consumers/{name}/commit", address=address)

        self.repeat(pause, poll)

    def produce(self, topic, records):
        return self.ask(f"topics/{topic}/produce?key_format=string", {"records": records})

    def start(self):
        numbers = itertools.count(48_000)
        orders = lambda count: [
            {
                "key": f"order-{n}",
                "headers": {"tenant": "acme"},
                "value": {"id": n, "status": ["paid", "new", "sent"][n % 3], "total": n % 977 / 4},
            }
            for n in itertools.islice(numbers, count)
        ]
        self.repeat(1, lambda: self.produce("orders", orders(int(40 + 14 * math.sin(time.time() / 9)))))
        self.repeat(1, lambda: self.produce("payments", orders(5)))
        sessions = [
            ("billing-1", "billing", "orders"),
            ("billing-2", "billing", "orders"),
            ("billing-3", "billing", "orders"),
            ("ledger-1", "ledger", "payments"),
            ("mailer-1", "mailer", "payments"),
            ("search-1", "search", "orders"),
            ("reports-1", "reports", "orders"),
            ("labels-1", "labels", "shipments"),
            ("tracking-1", "tracking", "shipments"),
            ("tracking-2", "tracking", "shipments"),
        ]
        threads = [threading.Thread(target=self.subscribe, args=session) for session in sessions]
        [thread.start() for thread in threads]
        self.subscribe("export-7", "export", "payments", session_timeout_ms=2000)
        [thread.join() for thread in threads]
        for number, name in enumerate(["billing-1", "billing-2", "billing-3", "ledger-1", "tracking-1", "tracking-2"]):
            self.consume(name, f"10.0.4.{21 + number}")
        self.consume("search-1", "10.0.5.12", commits=False)
        self.consume("reports-1", "10.0.6.3", records=2)
        self.consume("labels-1", "10.0.7.8")
        self.consume("labels-1", "10.0.7.9")


class Console:
    """The page, as a user sees and uses it."""

    def __init__(self, browser, pictures):
        self.browser, self.pictures = browser, pictures
        browser.call("Page.enable")
        browser.call("Emulation.setScrollbarsHidden", hidden=True)
        browser.call("Page.addScriptToEvaluateOnNewDocument", source=WATCH)
        self.show_as("light", "laptop")

    def sign_in(self, node, principal, url=None):
        self.browser.call("Page.navigate", url=url or node.admin_url)
        self.sees("API key or token")
        self.type("[name=key]", KEYS[principal])
        self.press("Enter")
        self.sees("Overview", principal)

    def open(self, view, *texts):
        self.check()
        self.browser.run(f"location.hash = {json.dumps('#/' + view)}")
        self.sees(*texts)

    def text(self, selector="body"):
        return self.browser.run(f"document.querySelector({json.dumps(selector)})?.innerText") or ""

    def sees(self, *texts, within="body", without=None, seconds=90):
        def is_shown():
            shown = self.text(within)
            return all(text in shown for text in texts) and not (without and without in shown)

        try:
            live.wait(f"the page shows {texts}", is_shown, seconds)
        except Failure as failure:
            # The cause comes last, because a shortened log keeps only its end.
            shown = self.text(within)
            missing = [text for text in texts if text not in shown]
            state = f"{self.text()}\nfaults of the page: {self.browser.run('faults')}"
            raise Failure(f"the page has this text:\n{state}\n{failure}\nmissing: {missing}") from None

    def focus(self, selector, text=""):
        script = f"""(it => (it?.focus(), it && it === document.activeElement))(
            [...document.querySelectorAll({json.dumps(selector)})].find(it => it.innerText.includes({json.dumps(text)})))"""
        live.wait(f"{selector} with {text!r} has the focus", lambda: self.browser.run(script), 30)

    def use(self, selector, text=""):
        """Uses a button or a link with the keyboard."""
        self.focus(selector, text)
        self.press("Enter")

    def press(self, key):
        text, code = {"Enter": ("\r", 13), "Escape": ("", 27), "/": ("/", 191)}[key]
        for kind in ("keyDown", "keyUp"):
            self.browser.call("Input.dispatchKeyEvent", type=kind, key=key, text=text, windowsVirtualKeyCode=code)
        if key == "Escape":
            # The page learns of it only with the next frame, and would then close a dialog that was opened again.
            live.wait("the dialog is gone", lambda: not self.browser.run("!!document.querySelector('dialog')"), 30)

    def type(self, selector, text):
        self.focus(selector)
        self.browser.call("Input.insertText", text=text)

    def choose(self, selector, value):
        """Sets a field whose picker is not part of the page."""
        self.focus(selector)
        self.browser.run(f"""document.activeElement.value = {json.dumps(value)};
            for (const kind of ['input', 'change']) document.activeElement.dispatchEvent(new Event(kind, {{bubbles: true}}))""")

    def confirm(self, question):
        self.sees(question, within="dialog")
        self.use("dialog .primary")

    def close(self, *texts):
        """Closes the dialog, once it shows these texts."""
        self.sees("Close", *texts, within="dialog")
        self.press("Escape")

    def check(self):
        faults = self.browser.run("""[...faults, ...document.querySelectorAll('#injected')].map(String).concat(
            performance.getEntriesByType('resource').map(it => it.name).filter(url => !url.startsWith(origin + '/')))""")
        if faults:
            raise Failure(f"in the page: {faults}")

    def show_as(self, theme, size):
        width, height = SIZES[size]
        self.browser.call("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])
        self.browser.call(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            mobile=False,
            deviceScaleFactor=1.5 if self.pictures else 1,
        )

    def look(self, name):
        """Checks that the view fits a phone, and saves its pictures if they are wanted."""
        themes = ["dark", "light"] if self.pictures else ["light"]
        for theme, size in itertools.product(themes, ["phone", "laptop"]):
            self.show_as(theme, size)
            if self.browser.run("document.documentElement.scrollWidth > innerWidth"):
                raise Failure(f"{name} is wider than a {size}")
            if self.pictures:
                self.browser.save_picture(self.pictures / f"{name}-{theme}-{size}.png")
