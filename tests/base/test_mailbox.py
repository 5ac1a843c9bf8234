import asyncio
import contextvars
from contextlib import closing

from fencepost.base.mailbox import Mailbox


class CountingLoop(asyncio.SelectorEventLoop):
    woken = 0

    def call_soon_threadsafe(self, *arguments, **options):
        self.woken += 1
        return super().call_soon_threadsafe(*arguments, **options)


def test_callbacks_share_a_wake_up_but_not_a_failure_or_the_senders_context():
    language, heard = contextvars.ContextVar("language", default="en"), []
    with closing(CountingLoop()) as loop:
        loop.set_exception_handler(lambda _, context: heard.append(type(context["exception"])))
        mailbox = Mailbox(loop)
        language.set("de")
        for _ in range(2):
            mailbox.post(int, "x")
            mailbox.post(lambda: heard.append(language.get()))
            loop.run_until_complete(asyncio.sleep(0))
    assert (loop.woken, heard) == (2, [ValueError, "en"] * 2)
