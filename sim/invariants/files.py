"""The safety properties of published files, and of the lists that other nodes keep of them."""

from collections import Counter, defaultdict

from meshd.core import Persist, ReleaseBlob, Started
from meshd.network.files.listings import LISTING_ROW
from meshd.network.files.published import FILE_ROW
from protocols.types import Cid, NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class FileKeeping(Invariant):
    """Checks that a published file stays on its node, and that no follower invents a list.

    A list that a follower reports as complete must be one that its node has really had.
    """

    triggers = (Started, ReleaseBlob, Persist)

    def __post_init__(self) -> None:
        self._files: dict[NodeId, dict[str, Cid]] = defaultdict(dict)
        """The files of each node, according to the rows that it has written."""
        self._uses: dict[NodeId, Counter[Cid]] = defaultdict(Counter)
        """The number of each node's files that have each content."""
        self._hash: dict[NodeId, int] = defaultdict(int)
        """The sum of the hashes of each node's files, which stands for its list."""
        self._lists: set[tuple[NodeId, int]] = set()
        """Every list that each node has had."""

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.event, Started):
            self._files.pop(host.id, None)
            self._uses.pop(host.id, None)
            self._hash.pop(host.id, None)
            self._lists.add((host.id, 0))
            for key, value in step.event.rows:
                if key.startswith(FILE_ROW.prefix):
                    self._on_row(host.id, key, value)
        for effect in step.effects:
            if type(effect) is ReleaseBlob:
                is_published = self._uses[host.id][effect.cid] > 0
                require(not is_published, "a published file is never released", host.name)
            elif type(effect) is Persist and effect.key.startswith(FILE_ROW.prefix):
                self._on_row(host.id, effect.key, effect.value)
            elif (
                type(effect) is Persist
                and effect.key.startswith(LISTING_ROW.prefix)
                and effect.value
            ):
                self._check_list(host, NodeId(effect.key.removeprefix(LISTING_ROW.prefix)))

    def _on_row(self, node: NodeId, key: str, value: bytes | None) -> None:
        files = self._files[node]
        name = key.removeprefix(FILE_ROW.prefix)
        if name in files:
            self._uses[node][files[name]] -= 1
            self._hash[node] -= hash((name, files.pop(name)))
        if value is not None:
            files[name] = FILE_ROW.decode(value).cid
            self._uses[node][files[name]] += 1
            self._hash[node] += hash((name, files[name]))
        self._lists.add((node, self._hash[node]))

    def _check_list(self, host: Host, node: NodeId) -> None:
        assert host.node is not None
        files = host.node.listings.view()[node].table.files.values()
        listed = (node, sum(hash((file.name, file.cid)) for file in files))
        require(listed in self._lists, "a complete list is one that its node has had", host.name)
