"""Starts the servers of each stage, warms them up, and alternates between them."""

import itertools
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TypeVar

from harness.waiting import wait_until

from . import apache_pulsar, disk_writes, geminga, isolation, machine, scaling, tiered
from .catalog import CASES, Measure, Stage, Workload
from .plan import WARM_UP
from .results import Outcome, Results, Sample
from .service import Service
from .workloads import latency_floor

# The shared test modules report failures with sys.exit.
FAILURES = (Exception, SystemExit)
# A run starts only below this share of the disk budget. The rest is for the data that it writes.
DISK_SHARE = 0.7
T = TypeVar("T")


def in_turn(sides: Sequence[T], round_number: int) -> Sequence[T]:
    """Returns the order of a round: AB, BA, AB and so on."""
    return sides[::-1] if round_number % 2 else sides


@dataclass
class Runner:
    builds: list[Path]  # The build under test, and the baseline if there is one.
    root: Path
    results: Results
    output: Path
    began: float = field(default_factory=time.monotonic)

    def run(self, selected: list[Workload]) -> None:
        stages: dict[Stage, Callable[[list[Workload]], None]] = {
            Stage.STANDALONE: self.side_by_side,
            Stage.CLUSTER: self.side_by_side,
            Stage.ISOLATION: self.isolation_stage,
            Stage.TLS: self.tls_stage,
            Stage.DISK: self.disk_stage,
            Stage.TIERED: self.tiered_stage,
            Stage.SCALING: self.scaling_stage,
        }
        for stage, group in itertools.groupby(selected, lambda workload: workload.stage):
            workloads = list(group)
            self.log(stage.value)
            try:
                stages[stage](workloads)
            except FAILURES as error:
                self.log(f"FAILED: {error}")
                # If all workloads finished, a server failed to stop.
                for workload in [each for each in workloads if each.name not in self.results.outcomes] or workloads[-1:]:
                    self.results.outcomes.setdefault(workload.name, Outcome()).error = repr(error)
                self.results.save(self.output)

    def side_by_side(self, workloads: list[Workload]) -> None:
        with self.servers(workloads[0].bookies) as services:
            for before_warm_up, group in itertools.groupby(workloads, lambda workload: workload.before_warm_up):
                if not before_warm_up:
                    self.warm_up(services, [workload for workload in workloads if not workload.single_round])
                for workload in group:
                    self.compare(workload, services)

    def isolation_stage(self, workloads: list[Workload]) -> None:
        binary = self.builds[0]
        for workload in workloads:
            with self.directory(workload.name) as directory, geminga.with_bookies(binary, directory, workload.bookies) as service:
                isolation.create_tenants(service)
                self.warm_up([service], [workload])
                cases = (partial(isolation.beside_flood, workload.measure), workload.measure)
                self.alternate(workload, [partial(self.sample, measure, service) for measure in cases])

    def tls_stage(self, workloads: list[Workload]) -> None:
        with (
            self.directory("secure") as secure_directory,
            self.directory("plain") as plain_directory,
            geminga.secure_standalone(self.builds[0], secure_directory) as secure,
            geminga.standalone(self.builds[0], plain_directory) as plain,
        ):
            self.warm_up([secure, plain], workloads)
            for workload in workloads:
                self.compare(workload, [secure, plain])

    def disk_stage(self, workloads: list[Workload]) -> None:
        (workload,) = workloads
        settings = disk_writes.settings(self.results.plan)
        with (
            self.directory(workload.name) as directory,
            geminga.cluster(self.builds[0], directory, workload.bookies, settings) as service,
        ):
            self.warm_up([service], workloads)
            self.compare(workload, [service])

    def tiered_stage(self, workloads: list[Workload]) -> None:
        (workload,) = workloads

        def cold_read(binary: Path, directory: Path, config: Path) -> Sample:
            with geminga.standalone(binary, directory, config) as service:
                return self.prepare_disk() | workload.measure(service, self.results.plan)

        with ExitStack() as stack:
            sides = []
            for binary in self.builds:
                directory = stack.enter_context(self.directory("tiered"))
                config, _ = stack.enter_context(tiered.offloaded_topic(binary, directory, self.results.plan))
                sides.append(partial(cold_read, binary, directory, config))
            self.alternate(workload, sides)

    def scaling_stage(self, workloads: list[Workload]) -> None:
        def on_new_server(workload: Workload, factor: int) -> Sample:
            with self.directory(workload.name) as directory, geminga.standalone(self.builds[0], directory) as service:
                return self.prepare_disk() | scaling.cost(workload.measure, service, self.results.plan, factor)

        for workload in workloads:
            self.alternate(workload, [partial(on_new_server, workload, factor) for factor in scaling.FACTORS])

    @contextmanager
    def servers(self, bookies: int) -> Iterator[list[Service]]:
        with ExitStack() as stack:
            services = []
            for name, binary in zip(("geminga", "baseline"), self.builds, strict=False):
                directory = stack.enter_context(self.directory(name))
                services.append(stack.enter_context(geminga.with_bookies(binary, directory, bookies)))
            if len(services) == 1:
                directory = stack.enter_context(self.directory("pulsar"))
                services.append(stack.enter_context(apache_pulsar.standalone(directory, bookies)))
            yield services

    @contextmanager
    def directory(self, name: str) -> Iterator[Path]:
        """Yields a temporary directory for one server. Its logs are kept beside the results."""
        with tempfile.TemporaryDirectory(prefix=f"{name}-", dir=self.root) as path:
            directory, logs = Path(path), self.output.with_suffix(".logs")
            try:
                yield directory
            finally:
                logs.mkdir(parents=True, exist_ok=True)
                for log in [*directory.glob("*.log"), *directory.glob("logs/*.log")]:
                    shutil.copy(log, logs / f"{directory.name}-{log.name}")

    def warm_up(self, services: list[Service], workloads: list[Workload]) -> None:
        plan = self.results.plan
        idle_at = 0.0
        # Pulsar comes first, so that its cleanup overlaps Geminga's warm-up.
        for service in reversed(services):
            remaining = plan.pulsar_warm_up_seconds if service.is_pulsar else plan.geminga_warm_up_seconds
            self.log(f"warming up {'Pulsar' if service.is_pulsar else 'Geminga'} for {remaining} s")
            mix = list(workloads)
            while mix and remaining > 0:
                self.await_disk_space()
                workload, began = mix.pop(0), time.monotonic()
                try:
                    for measure in (*workload.preceded_by, workload.measure):
                        measure(service, WARM_UP)
                    service.delete_topics()
                except FAILURES as error:
                    self.log(f"{workload.name} failed and is dropped from the warm-up: {error}")
                    continue
                mix.append(workload)
                remaining -= time.monotonic() - began
                if service.is_pulsar:
                    idle_at = time.monotonic() + apache_pulsar.BACKGROUND_PERIOD_SECONDS
            if workloads and not mix:
                raise RuntimeError("every workload of the warm-up failed")
        time.sleep(max(0, idle_at - time.monotonic()))

    def compare(self, workload: Workload, services: list[Service]) -> None:
        """Alternates between running servers, and deletes the topics of the workload."""
        if workload.preceded_by:
            sides = [partial(workload.measure, service, self.results.plan) for service in services]
            self.alternate(workload, sides, partial(self.after_preceding_runs, workload, services))
        elif workload.keeps_topics:
            self.alternate(workload, [partial(self.sample, workload.measure, service) for service in services])
            self.clean_up(*services)
        else:
            self.alternate(workload, [partial(self.sample_and_clean_up, workload.measure, service) for service in services])

    def alternate(
        self,
        workload: Workload,
        sides: Sequence[Callable[[], Sample]],
        around_round: Callable[[int], AbstractContextManager[object]] = nullcontext,
    ) -> None:
        """Measures the subject and the reference in turn, and saves the outcome. A round of latency ends with the floor."""
        outcome, plan = Outcome(), self.results.plan
        names = CASES.get(workload.stage, ("Geminga", self.results.reference))
        order = list(zip(names, sides, (outcome.subject, outcome.reference), strict=False))
        try:
            for number in range(workload.rounds(plan)):
                with around_round(number):
                    for name, measure, samples in in_turn(order, number):
                        samples.append(self.logged(workload, name, measure))
                if workload.is_latency:
                    outcome.floor.append(self.logged(workload, "floor", self.floor))
        except FAILURES as error:
            outcome.error = str(error) or repr(error)
            self.log(f"{workload.name} FAILED: {outcome.error}")
        self.results.outcomes[workload.name] = outcome
        self.results.save(self.output)

    def logged(self, workload: Workload, side: str, measure: Callable[[], Sample]) -> Sample:
        try:
            sample = measure()
        except FAILURES as error:
            raise RuntimeError(f"{side}: {error}") from error
        figures = " ".join(f"{metric.key}={sample[metric.key]:.2f}" for metric in workload.targets if metric.key in sample)
        self.log(f"{workload.name}, {side}: {figures}")
        return sample

    @contextmanager
    def after_preceding_runs(self, workload: Workload, services: list[Service], round_number: int) -> Iterator[None]:
        """Within such a round, no topic is deleted and no run waits for the disk."""
        try:
            self.prepare_disk()
            for measure, service in itertools.product(workload.preceded_by, in_turn(services, round_number)):
                measure(service, self.results.plan)
                time.sleep(self.results.plan.pause_seconds)
            yield
        finally:
            self.clean_up(*services)

    def floor(self) -> Sample:
        return self.prepare_disk() | latency_floor(self.root, self.results.plan)

    def sample(self, measure: Measure, service: Service) -> Sample:
        return self.prepare_disk() | measure(service, self.results.plan)

    def sample_and_clean_up(self, measure: Measure, service: Service) -> Sample:
        try:
            return self.sample(measure, service)
        finally:
            self.clean_up(service)

    def clean_up(self, *services: Service) -> None:
        for service in services:
            try:
                service.delete_topics()
            except OSError as error:
                self.log(f"cannot delete topics; trying again after the next run: {error}")
            if service.is_pulsar and self.results.plan.form == "full":
                time.sleep(apache_pulsar.BACKGROUND_PERIOD_SECONDS)

    def prepare_disk(self) -> Sample:
        self.await_disk_space()
        settled = machine.settle(self.results.plan.quiet_seconds)
        if not settled:
            self.log("the disk is still busy; measuring anyway")
        return {"disk_settled": settled, "disk_used_gb": machine.used_gb(self.root)}

    def await_disk_space(self) -> None:
        limit = DISK_SHARE * self.results.plan.disk_gb
        wait_until(lambda: machine.used_gb(self.root) < limit, f"the servers use less than {limit:.1f} GB of disk", 120)

    def log(self, text: str) -> None:
        minutes, seconds = divmod(int(time.monotonic() - self.began), 60)
        print(f"{minutes:2}:{seconds:02} {text}", file=sys.stderr, flush=True)
