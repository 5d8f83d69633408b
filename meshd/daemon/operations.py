"""The table of a daemon's HTTP operations, and the object that owns their handlers."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from starlette.applications import Starlette

from meshd.apps.executor.routes import ExecutorsApi
from meshd.apps.serving.endpoint import EndpointApi
from meshd.apps.serving.routes import ModelsApi
from meshd.apps.tunnels.routes import TunnelsApi
from meshd.client.connection import Client
from meshd.daemon.api.openapi import document
from meshd.daemon.api.routes import Operation, control_app
from meshd.daemon.api.schema import JsonObject
from meshd.daemon.api.waiting import FOLLOWERS_MAX, Waits
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.element_updates import ElementUpdater
from meshd.daemon.handlers.blobs import BlobsApi
from meshd.daemon.handlers.dashboard import DashboardApi
from meshd.daemon.handlers.events import EventLog
from meshd.daemon.handlers.invitations import INVITATIONS_MAX, InvitationsApi
from meshd.daemon.handlers.job_placement import PlacementApi
from meshd.daemon.handlers.jobs import JobsApi
from meshd.daemon.handlers.letters import LettersApi
from meshd.daemon.handlers.links import LinksApi
from meshd.daemon.handlers.metrics import MetricsCollector
from meshd.daemon.handlers.nodes import NodesApi
from meshd.daemon.handlers.outages import OutagesApi
from meshd.daemon.handlers.records import RecordsApi
from meshd.daemon.handlers.regions import RegionsApi
from meshd.daemon.handlers.routes import ForwardingTableCache, RoutesApi
from meshd.daemon.handlers.scene import SceneApi
from meshd.daemon.handlers.services import ServicesApi
from meshd.daemon.handlers.usage import UsageApi
from meshd.daemon.handlers.zones import ZonesApi
from meshd.daemon.restart import Restarter
from meshd.daemon.shutdown import Shutdown
from meshd.daemon.site_lookup import SiteLookup
from meshd.dashboard.job_files import job_operations
from meshd.host.adapters.libp2p.links import Libp2pLinks

_FOR_THE_OWNER = ("/v1/dashboard", "/v1/endpoint", "/v1/tunnels")
"""Path prefixes that only the control socket serves, since they open ports as the daemon's user."""


class DaemonApi:
    """The request handlers of one daemon, created once its libp2p links have started."""

    def __init__(
        self,
        context: DaemonContext,
        links: Libp2pLinks,
        invitations: InvitationsApi,
        restarter: Restarter | None,
    ) -> None:
        self.invitations = invitations
        self.lookup = SiteLookup(context)
        self.events = EventLog(context)
        self.nodes = NodesApi(context, links, self.events, lambda: self.shutdown.is_stopping)
        self.applications = Applications(context)
        self.metrics = MetricsCollector(context, links, self.events, self.applications)
        self.links = LinksApi(context)
        self.records = RecordsApi(context)
        self.outages = OutagesApi(context)
        self.routes = RoutesApi(context)
        self.zones = ZonesApi(context)
        self.table = ForwardingTableCache(context)
        self.elements = ElementUpdater(context)
        self.letters = LettersApi(context)
        self.jobs = JobsApi(context)
        self.usage = UsageApi(context)
        self.placement = PlacementApi(context)
        self.regions = RegionsApi(context)
        self.models = ModelsApi(context, self.applications)
        self.paths = [(each.method, each.path) for each in OPERATIONS]
        """The method and path template of every route."""
        self.endpoint = EndpointApi(context, self.applications, self._inference_app, self.paths)
        self.tunnels = TunnelsApi(context, self.applications)
        self.services = ServicesApi(context, self.models)
        self.executors = ExecutorsApi(context, self.applications)
        self.blobs = BlobsApi(context)
        self.shutdown = Shutdown(context, self.applications, restarter)
        self.scene = SceneApi(context, self.routes, self.events)
        self.dashboard = DashboardApi(lambda: self._page_app(Client(context.home)))

    def shared_app(self) -> Starlette:
        """Build the API for clients other than the daemon's owner, without the owner-only
        routes.
        """
        shared = (each for each in OPERATIONS if not each.path.startswith(_FOR_THE_OWNER))
        return control_app(shared, self.bind)

    def _inference_app(self) -> Starlette:
        return control_app(_INFERENCE, self.bind)

    def _page_app(self, client: Client) -> Starlette:
        """Build the API behind the dashboard: the shared routes, plus the ones for job files."""
        app = self.shared_app()
        app.routes.extend(control_app(job_operations(client)).routes)
        return app

    def bind(self, handler: Callable[..., Any]) -> Callable[..., Any]:
        """Bind a handler method from `OPERATIONS` to this daemon's instance of its class.

        The plain function `describe` is returned unchanged.
        """
        for owner in vars(self).values():
            if getattr(type(owner), handler.__name__, None) is handler:
                return self.lookup.around(partial(handler, owner))
        assert handler is describe, f"no handler of a daemon has {handler.__qualname__}"
        return handler


def describe() -> JsonObject:
    """Return the OpenAPI document of the control API."""
    return document(OPERATIONS)


_INFERENCE = (
    Operation(
        "GET",
        "/v1/models",
        "List the chat and embedding models (OpenAI-compatible)",
        ModelsApi.chat_models,
    ),
    Operation("POST", "/v1/embeddings", "Embed texts (OpenAI-compatible)", ModelsApi.embed),
    Operation(
        "GET",
        "/v1/models/{model:path}",
        "Get one served model (OpenAI-compatible)",
        ModelsApi.chat_model,
    ),
    Operation(
        "POST",
        "/v1/chat/completions",
        "Create a chat completion (OpenAI-compatible)",
        ModelsApi.complete,
    ),
    Operation(
        "POST",
        "/v1/completions",
        "Continue a plain text (OpenAI-compatible)",
        ModelsApi.complete_text,
    ),
)
"""The OpenAI-compatible operations, which the inference endpoint also serves on their own."""

OPERATIONS = (
    Operation("GET", "/v1/status", "Get the daemon's health and load", NodesApi.status),
    Operation("GET", "/v1/id", "Get the daemon's id, name and addresses", NodesApi.identity),
    Operation(
        "GET",
        "/v1/events",
        "List the daemon's recent events, and optionally stream new ones",
        EventLog.read,
        waits=Waits("follow", FOLLOWERS_MAX),
    ),
    Operation(
        "GET", "/metrics", "Get metrics in the Prometheus text format", MetricsCollector.text
    ),
    Operation("GET", "/v1/openapi.json", "Get the OpenAPI document of this API", describe),
    Operation(
        "POST", "/v1/dashboard", "Start the web dashboard (control socket only)", DashboardApi.open
    ),
    Operation(
        "POST",
        "/v1/dashboard/close",
        "Stop the web dashboard and revoke its tokens (control socket only)",
        DashboardApi.close,
    ),
    Operation(
        "GET",
        "/v1/scene",
        "Get the nodes, links, events and shards that the dashboard draws",
        SceneApi.scene,
    ),
    Operation(
        "GET",
        "/v1/scene/frame",
        "Get the orbits and contacts of a five-minute frame",
        SceneApi.frame,
    ),
    Operation(
        "GET",
        "/v1/scene/route",
        "Get the route between two sites during a five-minute frame",
        SceneApi.route,
    ),
    Operation(
        "GET", "/v1/scene/pair", "Explain why two sites are or are not linked", SceneApi.pair
    ),
    Operation(
        "POST",
        "/v1/faults",
        "Fail or restore a node or link in an emulated mesh",
        SceneApi.set_fault,
    ),
    Operation(
        "POST",
        "/v1/invitations/{invitation}",
        "Stream the requests of new nodes that redeem an invitation",
        InvitationsApi.wait,
        waits=Waits(places=INVITATIONS_MAX),
    ),
    Operation(
        "POST",
        "/v1/invitations/{invitation}/reply",
        "Send a new node its certificate, or a refusal",
        InvitationsApi.reply,
    ),
    Operation("GET", "/v1/peers", "List the links that are up", NodesApi.peers),
    Operation("GET", "/v1/nodes", "List the known nodes", NodesApi.nodes),
    Operation("GET", "/v1/links", "List the predicted contacts of a site", RoutesApi.contacts),
    Operation(
        "GET",
        "/v1/route",
        "Get the route between two sites, or a timeline of its changes",
        RoutesApi.route,
    ),
    Operation(
        "GET",
        "/v1/region",
        "List the current and upcoming satellite passes over a region",
        RoutesApi.region,
    ),
    Operation("POST", "/v1/region", "List the passes over your own outline", RoutesApi.region),
    Operation("GET", "/v1/regions", "List the regions and their capacity", RegionsApi.catalog),
    Operation("GET", "/v1/regions/forecast", "Forecast a region's capacity", RegionsApi.forecast),
    Operation(
        "POST",
        "/v1/regions/forecast",
        "Forecast the capacity of your own outline",
        RegionsApi.forecast,
    ),
    Operation("GET", "/v1/zones", "List the load of each zone of a lattice", ZonesApi.loads),
    Operation("GET", "/v1/table", "Get the current forwarding table", ForwardingTableCache.table),
    Operation(
        "GET",
        "/v1/elements",
        "Get the digest of the orbits in use, and pending updates",
        ElementUpdater.status,
    ),
    Operation(
        "POST",
        "/v1/elements",
        "Update orbital elements on this daemon or on all nodes",
        ElementUpdater.load,
        status=202,
    ),
    Operation(
        "POST",
        "/v1/records",
        "Gossip operator-signed revocations, orbital elements or outage schedules",
        RecordsApi.load,
        status=202,
    ),
    Operation(
        "GET",
        "/v1/bootstrap",
        "List the bootstrap nodes, which are dialled when no link is up",
        RecordsApi.bootstrap,
    ),
    Operation(
        "POST",
        "/v1/bootstrap",
        "Add or remove a bootstrap address",
        RecordsApi.set_bootstrap,
    ),
    Operation(
        "POST",
        "/v1/connect",
        "Open a standing (persistent) link to another daemon",
        LinksApi.connect,
    ),
    Operation("POST", "/v1/disconnect", "Remove a standing link", LinksApi.disconnect),
    Operation("POST", "/v1/ping", "Measure round-trip times to a node", LinksApi.ping),
    Operation("POST", "/v1/trace", "Trace one round trip to a node, hop by hop", LinksApi.trace),
    Operation(
        "GET",
        "/v1/letters",
        "List outgoing letters that have not been delivered yet",
        LettersApi.pending,
    ),
    Operation(
        "POST",
        "/v1/letters",
        "Send the request body as a letter",
        LettersApi.send,
        status=202,
    ),
    Operation(
        "GET",
        "/v1/letters/{letter}",
        "Get the delivery state of a letter, optionally waiting for its receipt",
        LettersApi.get,
        waits=Waits("wait_s"),
    ),
    Operation(
        "GET",
        "/v1/mail",
        "Read received letters without acknowledging them",
        LettersApi.receive,
        waits=Waits("wait_s"),
    ),
    Operation(
        "POST",
        "/v1/mail/{number:int}/taken",
        "Acknowledge a letter, which deletes it from the mailbox",
        LettersApi.take,
    ),
    Operation(
        "POST",
        "/v1/mail/next",
        "Claim one letter, hiding it from other readers until this request ends",
        LettersApi.claim,
        waits=Waits(),
    ),
    Operation(
        "POST",
        "/v1/jobs/check",
        "Check that a job would be accepted, before uploading its blobs",
        JobsApi.check,
    ),
    Operation(
        "GET", "/v1/jobs", "List the jobs that this daemon accepted, newest first", JobsApi.all
    ),
    Operation(
        "POST",
        "/v1/jobs",
        "Submit a job whose blobs are uploaded or embedded",
        JobsApi.submit,
        status=202,
    ),
    Operation(
        "POST",
        "/v1/jobs/plan",
        "Predict where a job's shards would run, without submitting it or uploading its blobs",
        RegionsApi.plan,
    ),
    Operation("GET", "/v1/jobs/{job}/start", "Get when a job's satellite comes", RegionsApi.start),
    Operation("GET", "/v1/jobs/{job}", "Get the status of a job and its shards", JobsApi.get),
    Operation(
        "GET",
        "/v1/jobs/{job}/explain",
        "Explain the choice of node for a shard",
        PlacementApi.explain,
    ),
    Operation("GET", "/v1/jobs/{job}/result", "List a job's outputs, as blobs", JobsApi.result),
    Operation("POST", "/v1/jobs/run", "Submit a job and wait for its outputs", JobsApi.run),
    Operation(
        "GET",
        "/v1/jobs/{job}/receipt",
        "Get the signed receipts for the resources that a job used",
        JobsApi.receipt,
    ),
    Operation(
        "GET",
        "/v1/jobs/{job}/events",
        "Stream a job's progress until it ends",
        JobsApi.watch,
        waits=Waits(),
    ),
    Operation(
        "GET",
        "/v1/jobs/{job}/logs",
        "Stream what a job's shards wrote to standard error",
        JobsApi.logs,
        waits=Waits("follow"),
    ),
    Operation("POST", "/v1/jobs/{job}/cancel", "Cancel a running job", JobsApi.cancel),
    Operation(
        "POST",
        "/v1/jobs/{job}/retry",
        "Run the shards of a failed or cancelled job that have no result",
        JobsApi.retry,
    ),
    Operation(
        "GET", "/v1/usage", "Get the ledger of the jobs that this daemon accepted", UsageApi.usage
    ),
    Operation(
        "GET",
        "/v1/services",
        "List the services and models that this daemon controls",
        ServicesApi.all,
    ),
    Operation(
        "POST",
        "/v1/services",
        "Start a service: a stateful program that stays over a region",
        ServicesApi.start,
        status=202,
    ),
    Operation(
        "GET",
        "/v1/services/{service}",
        "Get the status of a service and the nodes that have hosted it",
        ServicesApi.get,
    ),
    Operation(
        "POST",
        "/v1/services/{service}/ask",
        "Send a request to a service and wait for its response",
        ServicesApi.ask,
    ),
    Operation(
        "POST",
        "/v1/services/{service}/stop",
        "Stop a service, keeping its last state",
        ServicesApi.stop,
    ),
    Operation(
        "POST",
        "/v1/executors",
        "Keep an executor's workers running, and report on them until this request ends",
        ExecutorsApi.open_executor,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/workers/{worker:int}",
        "Stream calls to a worker and its answers back (full duplex)",
        ExecutorsApi.worker_pipe,
    ),
    Operation(
        "PUT",
        "/v1/executors/{executor}/values",
        "Store the request body as a blob that is pinned while the executor is open",
        ExecutorsApi.put_value,
        status=201,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/values/{cid}/drop",
        "Unpin a blob that an executor has stored",
        ExecutorsApi.drop_value,
    ),
    Operation(
        "POST",
        "/v1/executors/{executor}/close",
        "Release an executor's workers",
        ExecutorsApi.close_executor,
    ),
    Operation("GET", "/v1/served", "List the models that are served in the mesh", ModelsApi.served),
    Operation(
        "POST",
        "/v1/served",
        "Start serving a model whose blobs are uploaded",
        ModelsApi.serve,
        status=202,
    ),
    Operation(
        "POST",
        "/v1/served/check",
        "Check a model's name and placement, before uploading its blobs",
        ModelsApi.check_serving,
    ),
    Operation(
        "GET",
        "/v1/served/{model}",
        "Get a served model's replicas, clients and handovers",
        ModelsApi.served_model,
    ),
    Operation(
        "POST",
        "/v1/served/{model}/frames",
        "Stream input frames to a model and its answers back (full duplex)",
        ModelsApi.frames,
    ),
    Operation(
        "POST",
        "/v1/served/{model}/stop",
        "Stop serving a model and unload all its replicas",
        ModelsApi.stop_serving,
    ),
    *_INFERENCE,
    Operation(
        "POST",
        "/v1/endpoint",
        "Open the OpenAI-compatible endpoint on a loopback port (control socket only)",
        EndpointApi.open_endpoint,
    ),
    Operation(
        "GET",
        "/v1/tunnels/exposed",
        "List the targets that other nodes may reach through this one (control socket only)",
        TunnelsApi.exposed,
    ),
    Operation(
        "POST",
        "/v1/tunnels/exposed",
        "Add or remove exposed targets (control socket only)",
        TunnelsApi.expose,
    ),
    Operation(
        "GET",
        "/v1/tunnels/saved",
        "List the port forwards that survive a restart (control socket only)",
        TunnelsApi.saved,
    ),
    Operation(
        "POST",
        "/v1/tunnels/saved",
        "Add or remove port forwards that survive a restart (control socket only)",
        TunnelsApi.save,
    ),
    Operation(
        "POST",
        "/v1/tunnels/forward",
        "Forward local ports to other nodes until this request ends (control socket only)",
        TunnelsApi.forward,
        waits=Waits(),
    ),
    Operation(
        "POST",
        "/v1/tunnels/proxy",
        "Run a SOCKS5 proxy until this request ends (control socket only)",
        TunnelsApi.proxy,
        waits=Waits(),
    ),
    Operation("GET", "/v1/blobs", "List the blobs in this daemon's store", BlobsApi.all),
    Operation("PUT", "/v1/blobs", "Store the request body as a blob", BlobsApi.put, status=201),
    Operation(
        "POST",
        "/v1/blobs/prepare",
        "Make room for blobs and list the ones that are missing",
        BlobsApi.prepare,
    ),
    Operation("GET", "/v1/blobs/{cid}", "Download a blob", BlobsApi.get),
    Operation(
        "POST",
        "/v1/blobs/{cid}/fetch",
        "Fetch a blob from another node and stream the progress",
        BlobsApi.fetch,
    ),
    Operation("POST", "/v1/blobs/{cid}/keep", "Pin or unpin a blob", BlobsApi.keep),
    Operation(
        "POST",
        "/v1/drain",
        "Stop accepting work, then finish or hand back the work in progress",
        Shutdown.drain,
    ),
    Operation("GET", "/v1/outages", "List the planned outages", OutagesApi.list_outages),
    Operation("POST", "/v1/outages", "Plan an outage of a node", OutagesApi.add),
    Operation("POST", "/v1/outages/cancel", "Cancel planned outages", OutagesApi.cancel),
    Operation(
        "GET",
        "/v1/outages/catalog",
        "List the nodes whose satellites have catalogue numbers",
        OutagesApi.catalog,
    ),
    Operation("POST", "/v1/undrain", "Accept work again after a drain", Shutdown.undrain),
    Operation(
        "POST",
        "/v1/restart",
        "Drain the daemon and start it again with its saved settings",
        Shutdown.restart,
        then=Shutdown.begin,
    ),
    Operation("POST", "/v1/stop", "Shut down the daemon", Shutdown.stop, then=Shutdown.begin),
)
"""All operations of the control API, in the order in which the reference page lists them."""
