"""A program can't store a part of its writes by catching an exception. `python_programs.rs` starts the node."""

import inspect
import unittest
from collections.abc import Callable, Iterator

import tercet

CLUSTER = tercet.Cluster()


def read_events(topic: str) -> list[tercet.Event]:
    return list(CLUSTER.subscribe(topic, start="earliest", until_end=True))


def read_bodies(topic: str) -> list[bytes]:
    return [event.body for event in read_events(topic)]


class CaughtErrors(unittest.TestCase):
    def test_each_caught_error_fails_the_attempt(self) -> None:
        mistakes: list[Callable[[tercet.Outputs], object]] = [
            lambda outputs: outputs.send("t", None),  # type: ignore[arg-type]
            lambda outputs: outputs.send("t"),  # type: ignore[call-arg]
            lambda outputs: outputs.send("t", "", priority=256),
            lambda outputs: outputs.send("t", "\udcff secret"),
            lambda outputs: outputs.send_later("t", "", after=-1),
            lambda outputs: outputs.send_later("t", ""),
            lambda outputs: outputs.cancel("t", 1),  # type: ignore[arg-type]
            lambda outputs: outputs.get("t", 1),  # type: ignore[arg-type]
            lambda outputs: outputs.put("t", "k", "", expire=-1),
            lambda outputs: outputs.delete("t", 1),  # type: ignore[arg-type]
        ]
        raised = []
        with CLUSTER.consumer("careless", "careless", attempts=1) as consumer, CLUSTER.publisher() as publisher:
            for mistake in mistakes:
                publisher.publish("careless", "x")
                _, outputs = consumer.begin() or self.fail("no event")
                outputs.send("partial", "x")
                with self.assertRaises((tercet.BadInput, TypeError, OverflowError, UnicodeError)) as caught:
                    mistake(outputs)
                raised.append(caught.exception)
                consumer.commit(outputs)
        self.assertEqual(read_bodies("partial"), [])
        for error, letter in zip(raised, read_events("careless.dead-letter"), strict=True):
            reason = dict(letter.attributes)["tercet.error"].decode()
            self.assertIn(str(error), reason)
            self.assertNotIn("secret", reason)

    def test_batch_gives_up_only_the_careless_event(self) -> None:
        def handle(batch: list[tuple[tercet.Event, tercet.Outputs]]) -> None:
            for event, outputs in batch:
                outputs.send("batch-results", event.body)
                if event.body == b"2":
                    self.assertRaises(tercet.BadInput, outputs.send_later, "t", "", after=-1)
            if [event.body for event, _ in batch] == [b"3"]:
                consumer.stop()

        with CLUSTER.consumer("batches", "batches", attempts=1) as consumer, CLUSTER.publisher() as publisher:
            for body in "123":
                publisher.publish("batches", body)
            consumer.run_batch(handle, size=3, wait=1)
        self.assertEqual(read_bodies("batch-results"), [b"1", b"3"])
        self.assertEqual(read_bodies("batches.dead-letter"), [b"2"])

    def test_caught_error_fails_the_transaction(self) -> None:
        mistakes: list[Callable[[tercet.Transaction], object]] = [
            lambda write: write.require("t", "k", "17"),  # type: ignore[arg-type]
            lambda write: write.send("t", None),  # type: ignore[arg-type]
            lambda write: write.send_later("t", "", after=-1),
            lambda write: write.cancel("t", 1),  # type: ignore[arg-type]
            lambda write: write.put("t", "k", "", expire=-1),
            lambda write: write.delete("t", 1),  # type: ignore[arg-type]
        ]
        for mistake in mistakes:
            transaction = tercet.Transaction()
            transaction.send("unchecked", "x")
            with self.assertRaises((tercet.BadInput, TypeError)) as caught:
                mistake(transaction)
            with self.assertRaises(tercet.BadInput) as refused:
                CLUSTER.commit(transaction)
            self.assertIn(str(caught.exception), str(refused.exception))
        self.assertEqual(read_bodies("unchecked"), [])

    def test_any_exception_passes_unchanged(self) -> None:
        def attributes() -> Iterator[tuple[str, str]]:
            yield "a", "b"
            raise LookupError("caf\udce9")

        transaction = tercet.Transaction()
        self.assertRaises(LookupError, transaction.send, "t", "", attributes=attributes())

    def test_wrapped_methods_keep_their_help(self) -> None:
        self.assertEqual(list(inspect.signature(tercet.Outputs.delete).parameters), ["self", "table", "key"])
        self.assertIn("deletes a row", tercet.Outputs.delete.__doc__ or "")


if __name__ == "__main__":
    unittest.main()
