"""Commands that run in container images, in real workers."""

import json
import os
import signal
import subprocess
import sys
import tarfile
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from meshd.cli import doctor
from meshd.cli.sandbox_report import expected_sandbox
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox import image_root, policy, support
from meshd.host.workers.sandbox.confinement import Confinement, confining
from meshd.host.workers.sandbox.policy import Sandbox
from protocols.errors import MeshError
from protocols.types import SECOND
from tests import patience
from tests.host.images.image_builder import (
    Image,
    busybox_layer,
    file,
    folder,
    hardlink,
    layer,
    needs,
    opaque,
    symlink,
    whiteout,
    write_layout,
)
from tests.host.workers.image_harness import ImageHarness, busybox, two_files

pytestmark = [pytest.mark.long, pytest.mark.linux("user namespaces"), needs("busybox")]

ACCOUNTS = (
    file("etc/passwd", "root:x:0:0::/root:/bin/sh\napp:x:1000:100::/home/app:/bin/sh\n"),
    file("etc/group", "root:x:0:\nusers:x:100:\nstaff:x:50:\n"),
)
"""The users and groups of the images that are compared with other runtimes."""


def shell(script: str, **config: object) -> dict:
    return {"Cmd": ["sh", "-c", script], **config}


CASES = {
    "cmd": ({"Cmd": ["echo", "a  b", "$HOME"]}, (), []),
    "entrypoint": ({"Entrypoint": ["echo", "a"]}, (), []),
    "entrypoint and cmd": ({"Entrypoint": ["echo", "a"], "Cmd": ["b"]}, (), []),
    "command replaces cmd": ({"Entrypoint": ["echo", "a"], "Cmd": ["b"]}, ("c", "d"), []),
    "environment": (shell('echo "$A|$B|$HOME|$PATH|$TMPDIR"', Env=["A=x=y z", "B="]), (), []),
    "path": (
        {"Cmd": ["tool"], "Env": ["PATH=/opt/x:/bin"]},
        (),
        [[file("opt/x/tool", "#!/bin/sh\necho $0", 0o755)]],
    ),
    "root as working directory": (shell("pwd; id -u; id -g"), (), []),
    "working directory": (shell("pwd; cat a", WorkingDir="/app"), (), [[file("app/a", "A")]]),
    "missing working directory": (shell("pwd", WorkingDir="/no/such"), (), []),
    "linked working directory": (
        shell("pwd -P; cat a", WorkingDir="/app"),
        (),
        [[file("srv/v1/a", "A"), symlink("app", "/srv/v1")]],
    ),
    "whiteouts": (
        shell("find /d /e | sort"),
        (),
        [[file("d/a"), file("d/b"), file("e/c")], [whiteout("d/a"), opaque("e"), file("e/f")]],
    ),
    "links and modes": (
        shell("stat -c %a /d /tmp; stat -c '%a %h %F' /d/a /d/b /d/c; cat /d/c"),
        (),
        [[folder("d", 0o750), file("d/a", "A"), hardlink("d/b", "d/a"), symlink("d/c", "/d/a")]],
    ),
    "writes": (
        shell("echo B >>/d/a; rm /d/b; echo C >/d/c; echo T >/tmp/t; cat /d/* /tmp/t"),
        (),
        [[folder("d", 0o555), file("d/a", "A", 0o444), file("d/b", "gone")]],
    ),
    "devices and proc": (
        shell(
            "head -c2 /dev/zero; head -c9 /dev/urandom | wc -c; echo x >/dev/null;"
            "echo a >/dev/stdout; echo b >/dev/shm/b; cat /dev/shm/b /proc/self/comm;"
            "readlink /dev/fd; readlink /proc/self/exe; test -c /dev/ptmx && ls -d /sys/devices"
        ),
        (),
        [],
    ),
    "named user": (shell("id -u; id -g; echo $HOME", User="app"), (), []),
    "user and group": (shell("id -u; id -g", User="1000:staff"), (), []),
}
"""The configuration, the job's command and the upper layers of each image that is compared."""

OUTPUTS = {
    "cmd": "a  b $HOME\n",
    "entrypoint": "a\n",
    "entrypoint and cmd": "a b\n",
    "command replaces cmd": "a c d\n",
    "environment": "x=y z||/root|/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin|\n",
    "path": "/opt/x/tool\n",
    "root as working directory": "/\n0\n0\n",
    "working directory": "/app\nA",
    "missing working directory": "/no/such\n",
    "linked working directory": "/srv/v1\nA",
    "whiteouts": "/d\n/d/b\n/e\n/e/f\n",
    "links and modes": "750\n1777\n644 2 regular file\n644 2 regular file\n777 1 symbolic link\nA",
    "writes": "AB\nC\nT\n",
    "devices and proc": "\x00\x009\na\nb\ncat\n/proc/self/fd\n/bin/busybox\n/sys/devices\n",
    "named user": "1000\n100\n/home/app\n",
    "user and group": "1000\n50\n",
}
"""The output that the OCI specifications call for in each of `CASES`."""


@pytest.fixture
def level() -> str:
    return "basic"


@pytest.fixture
def sandbox(level: str) -> Sandbox:
    if obstacle := Sandbox(level).image_obstacle:
        pytest.skip(obstacle)
    return Sandbox(level)


@pytest.fixture
async def node(
    tmp_path: Path, nursery: trio.Nursery, sandbox: Sandbox
) -> AsyncIterator[ImageHarness]:
    pool = WorkerPool(2, scratch=tmp_path, sandbox=sandbox)
    await nursery.start(pool.run)
    yield ImageHarness(pool, tmp_path)


RUNTIMES = {"crun": ["--cgroup-manager=disabled"], "runc": []}
"""The options of each runtime. crun does not support machines with both versions of cgroups."""


def run_bundle(
    runtime: str, path: Path, image: Image, command: tuple[str, ...]
) -> subprocess.CompletedProcess[str]:
    """Have umoci convert an image to a bundle, and run that with an OCI runtime."""
    path.mkdir()
    layout = write_layout(path / "layout", image)
    options = ["--rootless"] * bool(os.geteuid())
    unpack = ["umoci", "unpack", *options, "--image", f"{layout}:latest", path / "bundle"]
    subprocess.run(unpack, check=True, capture_output=True)
    settings = json.loads((path / "bundle/config.json").read_text())
    settings["process"]["terminal"] = False
    settings["linux"].pop("resources", None)
    settings["mounts"] = [each for each in settings["mounts"] if each["type"] != "cgroup"]
    for capabilities in settings["process"]["capabilities"].values():
        capabilities.append("CAP_DAC_OVERRIDE")  # Docker and Podman grant it.
    if command:
        settings["process"]["args"] = [*image.config["Entrypoint"], *command]
    (path / "bundle/config.json").write_text(json.dumps(settings))
    run = [runtime, "--root", path / "state", *RUNTIMES[runtime], "run", f"meshd-{os.getpid()}"]
    return subprocess.run(
        run, cwd=path / "bundle", input="", capture_output=True, text=True, timeout=patience.HUNG_S
    )


def image_of(case: str) -> Image:
    config, _, layers = CASES[case]
    return Image([busybox_layer(), *(layer(*entries) for entries in (ACCOUNTS, *layers))], config)


@pytest.mark.extended
async def test_output_follows_the_specification(node: ImageHarness) -> None:
    outputs = {name: await node.output(image_of(name), *case[1]) for name, case in CASES.items()}
    assert outputs == OUTPUTS


@pytest.mark.extended
@pytest.mark.parametrize("runtime", [pytest.param(r, marks=needs(r, "umoci")) for r in RUNTIMES])
def test_other_runtimes_print_the_same_outputs(runtime: str, tmp_path: Path) -> None:
    trial = run_bundle(runtime, tmp_path / "trial", busybox(Cmd=["true"]), ())
    if trial.returncode:
        pytest.skip(f"{runtime} cannot run here: {trial.stderr.strip()}")
    for name, (config, command, _) in CASES.items():
        if "User" not in config or not os.geteuid():  # Without root, umoci ignores the user.
            run = run_bundle(runtime, tmp_path / name, image_of(name), command)
            assert run.stdout == OUTPUTS[name], (name, run.stderr)


def contents(tree: Path) -> dict[Path, tuple]:
    return {
        path: (path.lstat().st_mode, path.lstat().st_ctime_ns, path.lstat().st_size)
        for path in (tree, *tree.rglob("*"))
    }


@pytest.mark.extended
@pytest.mark.parametrize("level", ["off", "basic", "strict"])
async def test_writes_reach_neither_the_cache_nor_the_next_job(node: ImageHarness) -> None:
    change = "echo B >>/app/a; echo B >>/etc/b; chmod 700 /bin/ls; rm /bin/vi; touch /tmp/t /n n"
    look = "cat /app/a /etc/b; ls -A /tmp /bin/vi; test -e /n -o -e n || echo clean"
    for working_dir in ("/", "/app"):
        image = busybox(file("app/a", "A"), file("etc/b", "A"), WorkingDir=working_dir)
        first = await node.output(image, "sh", "-c", look)
        (tree,) = node.cache.folder.glob("*/rootfs")
        before = contents(tree)
        script = f"set -e; {change}; cat /app/a /etc/b"
        assert await node.output(image, "sh", "-c", script) == "AB\nAB\n"
        assert contents(tree) == before
        assert await node.output(image, "sh", "-c", look) == first


@pytest.mark.parametrize("level", ["basic", "strict"])
async def test_job_finds_its_files_in_the_working_directory(node: ImageHarness) -> None:
    script = b"cat in/0 in/scene.tif in/state /app/own -; echo $A $B; echo r >r; mv r out/extra"
    files = (("run.sh", node.blobs.put(script)), ("in/scene.tif", node.blobs.put(b"scene ")))
    given = {"inputs": (node.blobs.put(b"0 "),), "state": node.blobs.put(b"state "), "files": files}
    for working_dir in ("", "/app"):
        image = busybox(file("app/own", "own "), WorkingDir=working_dir, Env=["A=1", "B=2"])
        finished = await node.finish(image, "run.sh", env={"B": "3"}, **given)
        assert finished.code == "ok", finished
        assert node.blobs.get(finished.output) == b"0 scene state own 0 1 3\n"
        with node.blobs.using(*finished.out_files) as (path,), tarfile.open(path) as archive:
            assert archive.getnames() == ["extra"]
    assert not node.logged


async def test_a_command_in_an_image_knows_its_node(node: ImageHarness) -> None:
    node.workers.node_name = "north"
    assert await node.output(busybox(), "sh", "-c", "echo $MESHD_WORKER_NODE") == "north\n"


async def test_checkpoint_is_taken_and_a_stopped_job_leaves_nothing(
    node: ImageHarness, tmp_path: Path
) -> None:
    script = "echo saved >new; mv new out/state; sleep 600"
    run = node.start(busybox(WorkingDir="/app"), "sh", "-c", script, checkpoint_ns=SECOND // 2)
    await trio.to_thread.run_sync(patience.until, lambda: node.checkpoints, 30)
    assert node.blobs.get(node.checkpoints[0].state) == b"saved\n"
    node.workers.stop(run)
    assert (await node.answer(run)).code == "stopped"
    assert not list(await trio.Path(tmp_path).glob("meshd-workers-*/*/run"))


async def test_failures_say_what_is_wrong(node: ImageHarness) -> None:
    image = busybox(symlink("lib", "usr/lib"), WorkingDir="/app")
    fill = ("sh", "-c", "head -c 3000000 /dev/zero >/etc/big")
    assert (await node.finish(image, *fill, scratch_bytes_max=1 << 20)).code == "scratch-limit"
    assert "the image lacks the program" in (await node.finish(image, "python3")).message
    assert "needs a command" in (await node.finish(image)).message
    assert "not list 'eve'" in (await node.finish(busybox(User="eve"), "true")).message
    sent = (("lib/a", node.blobs.put(b"")),)
    hiding = await node.finish(busybox(symlink("lib", "usr/lib")), "true", files=sent)
    assert "would hide a link" in hiding.message


@pytest.mark.parametrize("level", ["basic", "strict"])
async def test_links_of_the_image_lead_nowhere_outside(node: ImageHarness, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    (outside / "secret").touch()
    before = contents(outside)
    names = ("proc", "sys", "dev", "etc", "app", "in", "out", "files")
    script = (
        f"echo ok >out/result; touch /tmp/t; test -c /dev/null -a -d /proc/self -a ! -e {outside}/"
        f"secret -a ! -e /proc/{os.getpid()}/root{outside}/secret -a ! -e /../..{outside}/secret"
    )
    for target, working_dir in ((str(outside), "/"), ("../" * 30 + str(outside), "/app")):
        image = busybox(*(symlink(name, target) for name in names), WorkingDir=working_dir)
        assert await node.output(image, "sh", "-c", script) == "ok\n"
    assert contents(outside) == before


@pytest.mark.parametrize("level", ["basic", "strict"])
async def test_only_strict_denies_the_network_and_none_allows_mounts(
    node: ImageHarness, level: str
) -> None:
    with trio.socket.socket() as server:
        await server.bind(("127.0.0.1", 0))
        server.listen()
        port = server.getsockname()[1]
        script = f"timeout 1 nc 127.0.0.1 {port} 2>&1; echo x >/proc/self/comm && echo wrote"
        script += "; umount /dev 2>&1"
        output = await node.output(busybox(), "sh", "-c", f"{script}; true")
    assert ("Connection refused" in output) == (level == "strict")
    assert ("wrote" in output) == (level == "basic")
    assert "Operation not permitted" in output


@pytest.mark.parametrize("level", ["strict", "off"])
async def test_an_image_gets_the_shares_but_no_home_inside_them(
    nursery: trio.Nursery, sandbox: Sandbox, level: str, tmp_path: Path
) -> None:
    for name in ("data/home", "results"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "data/file").write_text("shared ")
    (tmp_path / "data/home/key").write_text("secret")
    sharing = Sandbox(level, [f"{tmp_path}/data", f"{tmp_path}/results:rw"])
    pool = WorkerPool(1, scratch=tmp_path, sandbox=sharing)
    await nursery.start(pool.run)
    script = f"cd {tmp_path}; cat data/file data/home/key; touch data/new results/new; ls /dev/pts"
    with sharing.hiding_home(tmp_path / "data/home"):
        output = await ImageHarness(pool, tmp_path).output(busybox(), "sh", "-c", script)
    assert output == "shared ptmx\n"
    assert [(tmp_path / name / "new").exists() for name in ("data", "results")] == [False, True]


@pytest.mark.extended
async def test_image_in_use_is_not_evicted(node: ImageHarness, tmp_path: Path) -> None:
    first, second = (busybox(file(name, bytes(6 << 20))) for name in "ab")
    small = ImageHarness(node.pool, tmp_path / "small", 14 << 20)
    run = small.start(first, "sh", "-c", "echo started >&2; sleep 600", wall_ns=600 * SECOND)
    await trio.to_thread.run_sync(patience.until, lambda: small.logged, 30)
    assert "together with those in use" in (await small.finish(second, "true")).message
    small.workers.stop(run)
    await small.answer(run)
    assert await small.output(second, "ls", "/b") == "/b\n"
    assert [path.name for path in small.cache.folder.glob("*/rootfs/[ab]")] == ["b"]


KILLED_WHILE_UNPACKING = """
import os, signal, sys, trio
from pathlib import Path
from meshd.host.workers.pool import WorkerPool
from tests.host.workers.image_harness import ImageHarness, two_files

def kill_at_second_file(event, arguments):
    if event == "open" and str(arguments[0]).endswith("second"):
        os.kill(os.getpid(), signal.SIGKILL)

async def main(folder):
    async with trio.open_nursery() as nursery:
        pool = WorkerPool(1, scratch=folder)
        await nursery.start(pool.run)
        sys.exit(await ImageHarness(pool, folder).output(two_files(), "true") or 1)

sys.addaudithook(kill_at_second_file)
trio.run(main, Path(sys.argv[1]))
"""
"""A node that is killed when it has unpacked the first file of `two_files`."""


@pytest.mark.extended
async def test_kill_during_unpacking_leaves_no_half_image(
    node: ImageHarness, tmp_path: Path
) -> None:
    home = tmp_path / "killed"
    home.mkdir()
    paths = os.pathsep.join(map(str, (Path(__file__).parent, Path(__file__).parents[3])))
    command = [sys.executable, "-c", KILLED_WHILE_UNPACKING, str(home)]
    killed = await trio.run_process(command, env=os.environ | {"PYTHONPATH": paths}, check=False)
    assert killed.returncode == -signal.SIGKILL
    (tree,) = home.glob("environments/*/rootfs")
    assert (tree / "first").exists() and not (tree / "second").exists()
    restarted = ImageHarness(node.pool, home)
    assert await restarted.output(two_files(), "cat", "/first", "/second") == "12"


@pytest.mark.parametrize("working_dir", [b"", b"app"])
async def test_without_an_overlay_the_image_is_read_only(
    node: ImageHarness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, working_dir: bytes
) -> None:
    def refuse(*_: Path) -> None:
        raise PermissionError

    await node.output(busybox(file("app/a", "A"), symlink("app/b", "/app/a")), "true")
    (tree,) = node.cache.folder.glob("*/rootfs")
    before = contents(tree)
    work = tmp_path / "run/work"
    (work / "out").mkdir(parents=True)
    monkeypatch.setattr(image_root, "_mount_overlay", refuse)
    image = image_root.ImageRoot(bytes(tree), working_dir)
    script = "echo B >/app/a; touch /bin/new; cat /app/b >/tmp/t; cp /tmp/t out/result"
    argv = ["/bin/sh", "-c", script]
    with confining(Confinement("off", "user", bytes(work), image=image)) as confine:
        run = await trio.run_process(argv, preexec_fn=confine, capture_stderr=True)
    assert run.stderr.count(b"Read-only file system") == 2
    assert (work / "out/result").read_text() == "A"
    assert contents(tree) == before


def test_doctor_says_why_images_cannot_run(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def refuse(*_: object) -> None:
        raise PermissionError("no user namespaces")

    monkeypatch.setattr(image_root, "enter_namespace", refuse)
    monkeypatch.setattr(policy, "image_obstacle", support.image_obstacle.__wrapped__)
    status = {"kinds": ["command"], "sandbox": expected_sandbox("basic")}
    *_, finding = doctor._sandbox(SimpleNamespace(home=tmp_path), status)
    assert finding.state == "warning" and "no user namespaces" in str(finding)
    with pytest.raises(MeshError, match="no user namespaces"):
        Sandbox("basic").for_image(tmp_path, image_root.ImageRoot(b"/"))


@pytest.mark.parametrize("config", [{}, {"WorkingDir": "/app"}])
async def test_files_pass_from_one_command_to_the_next(node: ImageHarness, config: dict) -> None:
    image = busybox(**config)
    made = await node.finish(image, "sh", "-c", "echo file > out/x")
    passed = (("shard-0007", made.out_files[0]),)
    assert (
        await node.output(image, "cat", "upstream-out/shard-0007/x", passed_files=passed)
        == "file\n"
    )
    damaged = (("shard-0008", node.blobs.put(b"no archive")),)
    bare = await node.finish(
        image, "sh", "-c", "test ! -e upstream-out", passed_files=passed + damaged
    )
    assert bare.code == "upstream-missing"


# --- the options that Docker has too --------------------------------------------------------------


async def test_a_job_s_user_and_entrypoint_replace_those_of_the_image(node: ImageHarness) -> None:
    image = busybox(*ACCOUNTS, Entrypoint=["echo", "own"], Cmd=["cmd"], User="app")
    who = {"entrypoint": ("sh", "-c", "echo $(id -u) $(id -g) $HOME")}
    assert await node.output(image, options=who) == "1000 100 /home/app\n"
    assert await node.output(image, options=who | {"user": "0"}) == "0 0 /root\n"
    assert await node.output(image, options=who | {"user": "7:staff"}) == "7 50 /\n"
    assert await node.output(image, options={"entrypoint": ("echo",)}) == "\n"
    assert await node.output(image, "echo", "a", options={"entrypoint": ()}) == "a\n"
    unknown = await node.finish(image, options={"user": "bob"})
    assert unknown.code == "bad-image" and "does not list 'bob'" in unknown.message


async def test_shared_memory_has_the_given_size_and_counts_as_memory(node: ImageHarness) -> None:
    size = ("sh", "-c", "echo $(($(stat -f -c '%b * %S' /dev/shm) >> 20))")
    assert await node.output(busybox(), *size) == "64\n"
    assert await node.output(busybox(), *size, options={"shm_mb": 300}) == "300\n"
    fill = ("sh", "-c", "dd if=/dev/zero of=/dev/shm/a bs=1M count=40; sleep 50")
    full = await node.finish(busybox(), *fill, options={"shm_mb": 300}, memory_bytes=32 << 20)
    assert full.code == "memory-limit"


async def test_a_failure_to_change_an_owner_or_a_user_is_explained(node: ImageHarness) -> None:
    image = busybox(*ACCOUNTS)
    for script in ("chown app /tmp; seq 9 >&2; exit 1", "su app -c true"):
        message = (await node.finish(image, "sh", "-c", script)).message
        assert "only one user" in message and "--user" in message and "--sandbox" not in message
    assert "--user" not in (await node.finish(image, "chown", "0", "/missing")).message


async def test_a_command_in_an_image_can_have_a_localhost_of_its_own(node: ImageHarness) -> None:
    script = "readlink /proc/self/ns/net; ip -o link show up | cut -d: -f2"
    output = await node.output(busybox(), "sh", "-c", script, options={"network": "none"})
    namespace, *interfaces = output.split()
    assert namespace != str(await trio.Path("/proc/self/ns/net").readlink()) and interfaces == [
        "lo"
    ]


@pytest.mark.parametrize(("given", "name"), [("SIGUSR2", "USR2"), ("SIGNONE", "TERM")])
async def test_an_image_s_stop_signal_is_sent(node: ImageHarness, given: str, name: str) -> None:
    script = f"trap 'echo got {name} >&2; exit' {name}; echo ready >&2; sleep 50 & wait"
    run = node.start(busybox(StopSignal=given), "sh", "-c", script)
    await node.logs("ready")
    node.workers.stop(run)
    assert (await node.answer(run)).code == "stopped"
    assert f"got {name}" in node.log_of(run)
    assert ("'SIGNONE' is unknown" in node.log_of(run)) == (name == "TERM")
