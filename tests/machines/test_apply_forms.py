"""``apply(context, command)`` is told apart from every way to write ``apply(index, term, command)``."""

import functools

import pytest

from fencepost import ApplyContext
from fencepost.machines.machine_codecs import codecs_of
from fencepost.machines.protocols import takes_context
from fencepost.testing import Cluster, simulate

from ..embedded.support import Add, Counters


def passing(function):
    return functools.wraps(function)(lambda *arguments: function(*arguments))


def without_term(function):
    return functools.wraps(function)(lambda self, *arguments: function(self, arguments[0], arguments[2]))


def method(self, context: ApplyContext, command: Add) -> None: ...
def static(context: ApplyContext, command: Add) -> None: ...
def with_default(self, context: ApplyContext, command: Add, verbose: bool = False) -> None: ...
def bare(self, context, command: Add): ...


@pytest.mark.parametrize(
    "apply",
    [
        Counters.apply,
        passing(Counters.apply),
        without_term(bare),
        lambda *arguments: None,
        lambda self, index, *rest: None,
        lambda self, index, term, command=None: None,
        lambda self, index, term, command, verbose=False: None,
        staticmethod(lambda index, term, command: None),
        classmethod(lambda cls, index, term, command: None),
        functools.partialmethod(lambda self, mode, index, term, command: None, "fast"),
        staticmethod(functools.partial(lambda index, term, command: None)),
        functools.singledispatchmethod(Counters.apply),
        functools.cache(Counters.apply),
        max,
    ],
)
def test_index_and_term_are_passed_to_whatever_takes_them(apply):
    assert not takes_context(type("Machine", (), {"apply": apply})())


@pytest.mark.parametrize(
    "apply", [method, bare, passing(method), with_default, staticmethod(static), classmethod(method)]
)
def test_the_form_with_a_context_is_recognised_with_its_type_of_command(apply):
    machine = type("Machine", (), {"apply": apply})()
    commands, _ = codecs_of(machine)
    assert takes_context(machine)
    assert commands.decode(commands.encode(Add("a", 1))) == Add("a", 1)


def test_the_context_is_the_same_on_every_node_and_after_a_restart():
    class Recording(Counters):
        def apply(self, context: ApplyContext, command: Add) -> ApplyContext:
            self.applied.append(context)
            return context

    async def main():
        async with Cluster(3, machine=Recording) as cluster:
            applied = await cluster.nodes["n1"].propose(Add("a", 1))
            context = applied.result
            assert (context.index, context.term, context.version) == (applied.index, applied.term, 1)
            assert context.time_ns > 0
            await cluster.restart()
            for name, node in cluster.nodes.items():
                assert await node.read(cluster.machines[name].applied.copy) == [context]

    simulate(main())
