"""Prediction of the contact plan: which satellites and ground stations can link, and when.

A site is a satellite or a ground station, and a contact is a time interval in which two sites can
have a link. Start with `plan.py`, which defines the plan and its queries. `plan_builder.py`
predicts a plan from a constellation (`Sky`) and a `LinkPolicy`. It uses `geometry.py` to find when
pairs of sites can see each other, and `policies/` to select which of those pairs get a link.
"""

from meshd.orbits.contacts.link_policy import LinkPolicy, policy_for, policy_with, rules_of
from meshd.orbits.contacts.plan import Contact, ContactPlan, FixedLightTimes, plan_from_contacts
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.contacts.trajectory import Trajectory, make_trajectory

__all__ = [
    "Contact",
    "ContactPlan",
    "FixedLightTimes",
    "LinkPolicy",
    "Trajectory",
    "build_plan",
    "make_trajectory",
    "plan_from_contacts",
    "policy_for",
    "policy_with",
    "rules_of",
]
