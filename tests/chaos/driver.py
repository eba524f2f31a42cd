"""One seed, from the first start to the restore."""

import asyncio
import traceback
from contextlib import closing
from functools import partial
from pathlib import Path

from clients import Clients
from cluster import Cluster, Proxy, until
from faults import Faults
from model import Model
from operators import Operators
from oracle import Oracle
from pages import Pages
from plan import draw_plan
from timeline import Timeline, Violation, reset_time

# A seed that takes this many seconds is stuck, probably in a command.
SEED_MAX = 900
# The writes that must be acknowledged while the faults go on, so that a busy machine tests no less than an idle one.
WRITES_MIN = 200


def run(binary: Path, seed: int, timeline: Timeline, proxy: Proxy | None) -> Violation | None:
    """Runs a seed in the current directory, up to its first violation."""
    reset_time()
    try:
        asyncio.run(_run(binary, seed, timeline, proxy))
    except TimeoutError:
        return Violation(f"the run has not ended after {SEED_MAX} s")
    except ExceptionGroup as errors:
        first = errors.exceptions[0]
        # A response of an unexpected shape also deserves its timeline.
        return first if isinstance(first, Violation) else Violation("".join(traceback.format_exception(first)))
    return None


async def _run(binary: Path, seed: int, timeline: Timeline, proxy: Proxy | None) -> None:
    async with asyncio.timeout(SEED_MAX), asyncio.TaskGroup() as tasks:
        with closing(Cluster(binary, draw_plan(seed), timeline, tasks)) as cluster:
            cluster.proxy = proxy
            await _exercise(cluster)


async def _exercise(cluster: Cluster) -> None:
    plan, timeline, model = cluster.plan, cluster.timeline, Model()
    random = plan.random_for("driver")
    clients, operators, faults = Clients(cluster, model), Operators(cluster), Faults(cluster)
    pages, oracle = Pages(cluster, model), Oracle(cluster, model)
    features = [*clients.features, *operators.features, *faults.features]
    timeline.note("plan", str(plan))
    timeline.note("plan", ", ".join(feature.__name__.strip("_") for feature in features))

    await cluster.network.listen()
    for node in random.sample(cluster.nodes, len(cluster.nodes)):
        node.start()
        await asyncio.sleep(random.uniform(0, 0.5))
    for node in cluster.nodes:
        await until(f"{node.name} is ready", node.is_ready)
    await clients.prepare()
    await until("a backup succeeds", operators.back_up)

    async def end_workload() -> None:
        await asyncio.sleep(plan.seconds)
        while cluster.acknowledged_writes < WRITES_MIN or faults.untried:
            await asyncio.sleep(1)
        cluster.workload_ended.set()

    await cluster.concurrently(
        clients.run(), pages.run(), operators.run(), faults.run(), oracle.watch(), end_workload()
    )
    timeline.note("oracle", f"all faults have ended, after {cluster.acknowledged_writes} acknowledged writes")
    await oracle.check_recovery()
    chat = await clients.create_lasting_chat()
    await pages.check_delivery(chat, partial(clients.append, chat))

    await until("the erasures are listed", operators.list_erasures)
    for node in cluster.nodes:
        node.kill()
    # The last list has the most erasures to get right, and the one before it was taken during the faults.
    is_earlier = len(operators.lists) > 1 and random.random() < 0.25
    await oracle.check_restore(operators.lists[-2 if is_earlier else -1])
