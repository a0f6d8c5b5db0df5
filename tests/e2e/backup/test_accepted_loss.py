"""A standalone server loses its bookie's files, and continues with the ledgers in its bucket."""

from pathlib import Path

from harness.waiting import TIMEOUT_S

from .case import Case
from .deployments import StandaloneDeployment, run


def test_aborted_messages_stay_hidden_without_their_cursor_log(binary, tmp_path):
    with StandaloneDeployment(binary, tmp_path) as server, Case(server, tmp_path / "backups") as case:
        kafka = case.kafka(case.name)
        topic = kafka.topic()
        producer = kafka.transactional()
        for value, end in [(b"1", producer.abort_transaction), (b"2", producer.commit_transaction)]:
            producer.begin_transaction()
            producer.produce(topic, value)
            producer.flush(TIMEOUT_S)
            end(TIMEOUT_S)
        partition = f"{topic}-partition-0"
        assert case.numbers(case.name, topic=partition) == [2]
        case.rest("PUT", f"persistent/{case.name}/{partition}/unload")
        case.publish([3], topic=partition)
        case.offload(partition)
        server.stop()
        for path in Path(server.data_dir).rglob("*"):
            if path.suffix in (".jnl", ".seg"):
                path.unlink()
        status, output = run(
            binary, "admin", "accept-loss", f"--config={server.config}", f"--data-dir={server.data_dir}", "--yes"
        )
        assert status == 0, output
        server.start()
        case.publish([4], topic=partition)
        assert case.numbers(case.name, topic=partition) == [2, 4]
