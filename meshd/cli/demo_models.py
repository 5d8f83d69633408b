"""Runs the demos of `meshd demo --serve` and `--chat`, and prints and checks their results."""

from collections.abc import Callable
from pathlib import Path

from meshd.cli.infer import speed_lines
from meshd.cli.serve import print_package
from meshd.client.models import package_model, stages_parent
from meshd.demo.interrupt import run_interruptibly
from meshd.demo.served_models import chat_demo, stream_demo
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.adapters.terminal import print_json, print_line, print_warning
from protocols.errors import InputError


def show_stream(city: str, report: Callable[[str], None], json: bool) -> list[str]:
    """Run the `--serve` demo, print its results, and return a message for each failed check."""
    facts = run_interruptibly(stream_demo, city, report)
    if json:
        print_json(facts)
    else:
        print_line(
            "",
            f"  frames       {facts.frames:,} over {facts.place}, {facts.lost} lost; "
            f"{facts.accuracy:.1%} read correctly",
            f"  satellites   {' > '.join(facts.satellites)}",
            f"  round trip   {facts.round_trip_ms:.1f} ms (median; light is {facts.speed:g} times "
            "as fast too)",
            f"  hand-overs   {len(facts.gaps_ms)}, the longest gap {max(facts.gaps_ms):.1f} ms",
        )
    return ["frames were lost"] * bool(facts.lost)


def show_chat(model: str, report: Callable[[str], None], json: bool) -> list[str]:
    """Run the `--chat` demo, print its results, and return a message for each failed check."""
    if Path(model).suffix == ".onnx":
        raise InputError("usage", "--chat takes a language model: a folder or a Hugging Face name")
    with scratch_folder(stages_parent()) as scratch:
        package = package_model(model, scratch, stages=3)
        print_package(model, package)
        for warning in package.warnings:
            print_warning(warning)
        facts = run_interruptibly(chat_demo, package, report)
    if json:
        print_json(facts)
    else:
        print_line("", *facts.text.strip().splitlines(), "")
        for title, speed in (("calm", facts.calm), (f"without {facts.killed}", facts.disturbed)):
            print_line(f"  {title}", *(f"    {line}" for line in speed_lines(speed)))
        print_line(f"  the two answers are {'the same' if facts.is_same_text else 'NOT the same'}")
    promises = {
        "the answer changed when the satellite was lost": facts.is_same_text,
        "the answer ended before the satellite was killed": facts.disturbed["hand_overs"] > 0,
    }
    return [failure for failure, kept in promises.items() if not kept]
