"""The invariant that only an operator changes its keys, and that no node undoes the change."""

from meshd.core import Note, Started
from meshd.core.trust.operator_keys import KEY_ROW, OperatorKeys
from meshd.node.subscribers import Part
from protocols.record import read
from protocols.succession import CONSENT_DOMAIN, Succession
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require


class KeySuccession(Invariant):
    """Checks which keys a node counts as one operator, and that a retired key admits nobody."""

    triggers = (Started, Note, Part.TRUST)

    def __post_init__(self) -> None:
        self._checked: dict[str, OperatorKeys] = {}
        """The keys whose statements were last checked, by the name of their host."""

    def concerns(self, host: Host) -> bool:
        return bool(host.config.trust.operators)

    def after_event(self, host: Host, step: Step) -> None:
        if host.node is None:
            return
        trust = host.node.trust
        keys = trust.policy.keys
        if type(step.event) is Started:
            stored = (record for _, record in KEY_ROW.read(step.event.rows))
            is_kept = all(record in keys.statements for record in stored)
            require(is_kept, "a change of keys outlasts a restart", host.name)
        is_new = self._checked.get(host.name) is not keys
        self._checked[host.name] = keys
        for statement in map(read, keys.statements) if is_new else ():
            if isinstance(body := statement.body, Succession):
                self.reached["an operator's key had a successor"] += 1
                signed = CONSENT_DOMAIN + statement.author.encode()
                is_agreed = self.verifier(body.key, signed, body.consent)
                require(is_agreed, "a successor has consented", host.name)
                is_one = trust.identity_of(statement.author) == trust.identity_of(body.key)
                require(is_one, "a successor is the same operator", host.name)
        for link in host.node.neighbours.view() if keys.retired else ():
            shown = trust.certificates.get(link.node)
            is_retired = link.ready and shown is not None and shown.operator in keys.retired
            require(not is_retired, "a retired key admits no neighbour", host.name, link.node)
