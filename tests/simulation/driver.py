"""One seed, from the first start to the restore. `__main__.py` runs this file under the preloaded library."""

import asyncio
import json
import os
import resource
import traceback
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Any, NoReturn

import world
from clients import Clients
from cluster import Cluster, until
from faults import Faults
from model import Model
from operators import Operators
from oracle import Oracle
from plan import draw_plan
from timeline import Timeline, Violation
from world import now


async def simulate(cluster: Cluster) -> None:
    random, timeline, model = cluster.random, cluster.timeline, Model()
    clients, operators, faults = Clients(cluster, model), Operators(cluster), Faults(cluster)
    oracle = Oracle(cluster, model)
    features = [*clients.features, *operators.features, *faults.features]
    timeline.note("plan", str(cluster.plan))
    timeline.note("plan", ", ".join(feature.__name__.strip("_") for feature in features))

    await cluster.network.listen()
    for node in random.sample(cluster.nodes, len(cluster.nodes)):
        node.start()
        await asyncio.sleep(random.uniform(0, 1))
    for node in cluster.nodes:
        await until(f"{node.name} is ready", node.is_ready)
    await clients.prepare()
    await operators.back_up()
    if not operators.backups:
        raise Violation("the backup of a healthy cluster has failed")

    end = now() + cluster.plan.seconds
    await asyncio.gather(clients.run(end), operators.run(end), faults.run(end), oracle.watch(end))
    timeline.note("oracle", "all faults have ended")
    await oracle.check_recovery()

    lists = len(operators.lists)
    await operators.list_erasures()
    if len(operators.lists) == lists:
        raise Violation("a healthy cluster cannot list its erasures")
    async with AsyncExitStack() as outages:
        for node in cluster.nodes:
            await outages.enter_async_context(node.down())
        # The last list has the most erasures to get right, and the one before it was taken during the faults.
        await oracle.check_restore(operators.lists[-2 if lists and random.random() < 0.25 else -1])
        report(cluster, None)


def report(cluster: Cluster, error: BaseException | None) -> NoReturn:
    """Writes the result for `__main__.py`, and ends the simulation."""
    world.kill_all()
    if error is None or isinstance(error, Violation):
        failure = str(error) if error else None
    else:
        failure = "the driver has failed:\n" + "".join(traceback.format_exception(error))
    chat = error.chat if isinstance(error, Violation) else None
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    result = {
        "failure": failure,
        "timeline": cluster.timeline.lines(os.environ.get("SIMULATION_CHAT") or chat),
        "overlaps": cluster.timeline.overlaps,
        "hashes": {**world.hashes(), "responses": cluster.responses.hexdigest()},
        "seconds": now(),
        "cpu_seconds": sum(usage.ru_utime + usage.ru_stime for usage in usages),
    }
    Path("result.json").write_text(json.dumps(result))
    os._exit(0)


async def main() -> None:
    def on_error(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        report(cluster, context.get("exception") or RuntimeError(context["message"]))

    random = Random(int(os.environ["SIMULATION_SEED"]))
    cluster = Cluster(draw_plan(random), random, Timeline())
    asyncio.get_running_loop().set_exception_handler(on_error)
    world.in_background(simulate(cluster))
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
