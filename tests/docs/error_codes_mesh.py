"""Explanations of the error codes of the daemon, its links and its constellation."""

MESH_CODES: dict[str, dict[str, tuple[str, str]]] = {
    "Commands and settings": {
        "usage": ("An option or argument is invalid.", "See the command's `--help`."),
        "bad-config": (
            "A setting is unknown or has an invalid value.",
            "Fix the setting that the message names; see [Configuration](config.md).",
        ),
        "bad-output": (
            "The output path cannot be written, or already exists.",
            "Choose a new folder or file.",
        ),
        "unreadable-file": (
            "A file cannot be read, or is too large.",
            "Check its path and permissions.",
        ),
        "unwritable-file": (
            "A file cannot be written.",
            "Check the folder, its permissions and the free space.",
        ),
        "time-out": (
            "No response arrived before the timeout. A change may still take effect.",
            "Retry, with a longer timeout if the command has one.",
        ),
    },
    "The daemon and its home": {
        "no-daemon": (
            "No daemon is running in this home folder.",
            "Start one with `meshd up`, or select another home with `--home`.",
        ),
        "daemon-unreachable": (
            "The daemon's socket or port does not accept connections.",
            "Run `meshd doctor` to find out why.",
        ),
        "daemon-gone": (
            "The daemon stopped before it had responded.",
            "Restart it and repeat the command; it resumes its work.",
        ),
        "draining": (
            "The node is drained or is shutting down, so it accepts no work.",
            "Run `meshd undrain` on it, or wait until it has restarted.",
        ),
        "no-such-link": (
            "The two nodes of the local mesh are not neighbours.",
            "List the links with `meshd local ls`.",
        ),
        "not-started": (
            "The daemon exited during its start without reporting an error.",
            "Read `daemon.log` in its home, or run `meshd up` in the foreground.",
        ),
        "cannot-restart": (
            "The daemon is already stopping, or shares its process with others, as in the demo.",
            "Wait until it has stopped and run `meshd up`, or restart the demo.",
        ),
        "home-in-use": (
            "Another daemon is running in this home folder.",
            "Stop it with `meshd down`, or give each daemon its own home.",
        ),
        "bad-home": (
            "The home folder cannot be created or used.",
            "Check its path and permissions.",
        ),
        "bad-runtime-folder": (
            "The home's path is too long for a Unix socket, and no private folder is available "
            "instead.",
            "Choose a home with a shorter path.",
        ),
        "cannot-listen": (
            "The address is in use, or does not belong to this machine.",
            "Choose another port or address.",
        ),
        "key-permissions": (
            "Other users can read the node's private key.",
            "Run `chmod 600` on it. If it may have been read, replace and revoke the node.",
        ),
        "key-corrupt": (
            "The node's private key cannot be parsed.",
            "Restore it from a backup. A new key is a new node, which must be invited.",
        ),
        "store-newer": (
            "The database was written by a newer version of meshd.",
            "Run that version.",
        ),
        "disk-full": (
            "The disk that holds the home folder is full.",
            "Free some space; the daemon resumes automatically.",
        ),
        "store-locked": (
            "Another program has locked `store.db`.",
            "Wait for that program, or stop it.",
        ),
        "store-stalled": (
            "The disk has not finished a write for several seconds.",
            "Check the disk; the daemon resumes automatically.",
        ),
        "store-unavailable": (
            "A commit waits because the daemon lacks memory or file descriptors, or a read failed.",
            "Check those and the disk; the daemon resumes automatically.",
        ),
        "not-stored": (
            "The disk became full, locked or stalled during this request, which is still queued "
            "in memory.",
            "Do not repeat the request, unless the daemon stops before the write succeeds.",
        ),
        "store-lost": (
            "`store.db` is missing, empty, or an older copy without its log.",
            "Run `meshd restore`, or `meshd up --new-store`. A copy of a running store is "
            "incomplete without its logs, `store.db-wal` and `store.db-shm`.",
        ),
        "bad-backup": (
            "The folder is no backup, or a file of it is missing, truncated or altered.",
            "Copy the backup again, or use another one. The home is unchanged.",
        ),
        "target-exists": (
            "A backup or a restore would overwrite something.",
            "Name a new folder. `--force` replaces a home, or an earlier backup of the same node.",
        ),
        "copy-failed": (
            "A backup or a restore cannot read or write a file, or cannot keep up with the daemon.",
            "Check the paths, their permissions and both disks, and try again.",
        ),
        "store-failed": (
            "A write to the disk failed, or a blob cannot be read at present.",
            "Try again. If it lasts, check the disk and its free space, then restart the daemon.",
        ),
        "store-full": (
            "There is no room for the blob or packet.",
            "Raise `blobs_max_mb`, unpin some blobs, or retry later.",
        ),
        "bad-updates": (
            "The saved updates of orbital elements cannot be read.",
            "Delete the file that the message names, and load the elements again.",
        ),
        "busy": ("The daemon is handling its maximum number of requests.", "Retry later."),
        "watchers-full": (
            "Too many clients are waiting on this daemon or streaming from it.",
            "Close one of them.",
        ),
    },
    "Requests to the control API": {
        "bad-request": (
            "A parameter is missing, unknown or out of range.",
            "Fix the parameter that the message names; see [HTTP API](http-api.md).",
        ),
        "bad-method": (
            "The path does not support this HTTP method.",
            "See [HTTP API](http-api.md).",
        ),
        "unknown-path": ("The API has no such path.", "See [HTTP API](http-api.md)."),
        "body-too-large": (
            "The request body exceeds the size limit.",
            "Upload large data as a blob.",
        ),
        "client-gone": (
            "The client disconnected before its request was complete, or before it was begun.",
            "Resend the request.",
        ),
        "no-files": (
            "The daemon has run out of file descriptors.",
            "Close some clients, or raise the limit (`ulimit -n`).",
        ),
        "no-capability": (
            "The request needs a capability (an access token from an operator).",
            "Create one with `meshd operator admit` or `grant`, and set `MESHD_CAPABILITY`.",
        ),
        "bad-capability": (
            "The capability is malformed, or was not signed by an operator that the daemon trusts.",
            "Ask the operator for a new one.",
        ),
        "foreign-origin": (
            "The dashboard or a model was requested under another host name, or by a web page of "
            "another origin.",
            "Use 127.0.0.1 or localhost. From another machine, tunnel with `ssh -L`.",
        ),
        "no-laboratory": (
            "This daemon cannot inject or end a fault of that node or link.",
            "Use `meshd local` or the demo. A daemon with `--emulate-light` can cut its own links, "
            "and only it can restore them.",
        ),
        "bad-link-shape": (
            "The delay or the rate of an emulated link is out of range.",
            "Choose a value in the range that the message gives, or simulate the link.",
        ),
        "sandboxed": (
            "A job tried to use the control socket of the daemon that runs it.",
            "Give the job a capability for `--api`, or start the daemon with `--sandbox off`.",
        ),
        "bad-bound": (
            "A restriction of a capability is invalid, or could not be enforced.",
            "Correct or leave out the option that the message names.",
        ),
        "capability-revoked": (
            "The operator has revoked the capability, or the one from which it was narrowed.",
            "Ask the operator for a new one.",
        ),
        "capability-refused": (
            "The capability does not allow this request, or has expired.",
            "Ask the operator for one with more rights.",
        ),
        "internal": (
            "The daemon hit a bug.",
            "Report it, with the traceback from `daemon.log` in its home.",
        ),
    },
    "Nodes and links": {
        "unknown-node": (
            "No node with this name or id is known.",
            "List the nodes with `meshd nodes`.",
        ),
        "ambiguous-node": (
            "Several nodes that may be alive have this name, or all that have it are gone.",
            "Use the node's id.",
        ),
        "bad-node-id": (
            "The text is not a valid node id.",
            "Copy the id from `meshd id` on that node.",
        ),
        "bad-address": (
            "The address is malformed, or no address is known.",
            "Write it as `/ip4/192.0.2.7/tcp/4001/p2p/ID`.",
        ),
        "address-without-id": (
            "The address does not include a node id.",
            "Append `/p2p/ID`, with the id from `meshd id` on that node.",
        ),
        "own-address": ("The address is this daemon's own.", "Use the address of another daemon."),
        "own-node": ("The node is this daemon itself.", "Name another node."),
        "dial-timeout": (
            "The connection attempt timed out.",
            "Check that the daemon listens at that address, and check the firewall.",
        ),
        "dial-refused": (
            "The connection was refused: nothing listens at the address.",
            "Check that the daemon is running, and check the port.",
        ),
        "unknown-host": (
            "The host name in the address does not resolve.",
            "Check the name and your DNS settings.",
        ),
        "dial-unreachable": (
            "The address cannot be reached.",
            "Check that the daemon is running and listens at that address.",
        ),
        "dial-closed": (
            "The other end closed the connection, or does not speak libp2p.",
            "Check the address.",
        ),
        "dial-failed": (
            "The connection attempt failed for another reason.",
            "See the message for the cause.",
        ),
        "noise-failed": (
            "The other end did not complete the Noise handshake.",
            "Check the address.",
        ),
        "protocol-unsupported": (
            "The other end is a libp2p node, but not meshd.",
            "Check the address.",
        ),
        "id-mismatch": (
            "The node at the address has a different id than the address states.",
            "Copy the address from `meshd id` on the intended node.",
        ),
        "lattice-mismatch": (
            "One node is in a lattice, and the other has a different constellation, different "
            "stations, a different link policy, or none.",
            "Start both with the same `--constellation`, `--stations` and `--link`.",
        ),
        "function-mismatch": (
            "The other node uses a different custom link policy or routing rule.",
            "Give all nodes the same file and function.",
        ),
        "version-mismatch": (
            "The two nodes use incompatible versions of the link protocol.",
            "Run the same version of meshd on both.",
        ),
        "too-many-links": (
            "The daemon has its maximum number of links.",
            "Close one with `meshd disconnect`.",
        ),
        "bootstrap-full": (
            "The list of bootstrap addresses is full.",
            "Remove one with `meshd bootstrap rm`.",
        ),
        "no-contact-yet": (
            "The packet would wait for a contact for longer than the command's timeout.",
            "Run `meshd links` to see when the next contact begins.",
        ),
    },
    "Operators and certificates": {
        "no-certificate": (
            "The mesh requires certificates, and this node has none.",
            "Invite the node, with the folder of the operator that the mesh already has.",
        ),
        "bad-certificate": (
            "The file is not a certificate, or its signature is invalid.",
            "Ask the operator for a new certificate.",
        ),
        "certificate-mismatch": (
            "The certificate belongs to another node, or renews one that the node does not use.",
            "Ask the operator to sign this node's id, or to renew the certificate that it shows.",
        ),
        "not-trusted": (
            "The certificate was signed by an operator that the verifying node does not trust.",
            "Add the operator to `trust`, and keep the files that it lists now.",
        ),
        "not-allowed": (
            "The node is not on the daemon's allow-list.",
            "Ask that daemon's operator to add it.",
        ),
        "certificate-not-yet": ("The certificate is not valid yet.", "Check the clock, or wait."),
        "certificate-expired": (
            "The certificate has expired.",
            "Check the clock, or ask the operator to run `meshd operator renew`.",
        ),
        "not-confirmed": (
            "The revocation would cut off a node, and nobody has confirmed it.",
            "Read the warnings, and repeat the command with `--yes`.",
        ),
        "certificate-revoked": (
            "The operator has revoked the certificate.",
            "Contact the operator.",
        ),
        "site-mismatch": (
            "The node is configured for a different site than the one in its certificate.",
            "Correct `--satellite` or `--city`, or ask for a new certificate.",
        ),
        "bad-trust": (
            "A trust file cannot be read, or two trust files conflict.",
            "Fix the file and line that the message names.",
        ),
        "bad-token": (
            "The join token is incomplete, mistyped or not that of the invitation.",
            "Copy the whole token that `meshd operator invite` printed.",
        ),
        "unknown-invitation": (
            "The join token has been used, or its `meshd operator invite` has ended.",
            "Get a new token, and keep that command running until the node has joined.",
        ),
        "invitation-expired": (
            "The join token was not used in time.",
            "Run `meshd operator invite` again, with a longer `--lifetime` if necessary.",
        ),
        "would-leave-mesh": (
            "The node has a mesh, whose nodes would refuse it after it has joined another.",
            "Join with a new home, or give those nodes up with `--leave-mesh`.",
        ),
        "invitation-exists": (
            "Another client already waits for the same invitation.",
            "Create an invitation with a new secret.",
        ),
        "no-operator": (
            "The folder does not contain an operator.",
            "Give its folder with `--operator`, or restore it. Only a new mesh needs a new one.",
        ),
        "operator-exists": ("The folder already contains an operator.", "Choose another name."),
        "bad-book": (
            "The operator's list of issued certificates or tokens cannot be read.",
            "Restore it from a backup, even an old one.",
        ),
        "unknown-certificate": (
            "The operator has not issued such a certificate.",
            "List the certificates with `meshd operator show`.",
        ),
        "key-retired": (
            "The operator has retired the key of this certificate or folder.",
            "Run `meshd operator recertify` with the folder that has the present key.",
        ),
        "former-key": (
            "The key in the operator's folder has a successor.",
            "Use the folder with that key. If it is lost, run `meshd operator replace --force`.",
        ),
        "nodes-not-ready": (
            "The change of keys would cut off the named nodes, or end the named tokens.",
            "Do what the message says for each, or add `--force`.",
        ),
        "no-consent": (
            "The consent to a merge is incomplete, or was given to another key.",
            "Ask for `meshd operator accept` with the id that `meshd operator show` prints.",
        ),
        "successions-full": (
            "The operator has had as many replacements and merges as it can.",
            "Keep the present key.",
        ),
        "renewals-full": (
            "The daemon holds as many renewals as it can.",
            "Renew the other nodes at another daemon.",
        ),
        "unknown-token": (
            "The operator's folder records no token with this id or name.",
            "See `meshd operator show`. Give the token itself, or its id with `--unlisted`.",
        ),
        "stale-record": (
            "The mesh has a later statement of the operator, so this change is not in force.",
            "Repeat the command, or sign from the latest copy of the operator's folder.",
        ),
        "stale-revocations": (
            "The mesh has a later list of revoked certificates, so this one is not in force.",
            "Revoke again, with an upgraded `meshd` command.",
        ),
        "revocations-full": (
            "A node's set of one operator's revocations is full.",
            "Move the mesh to a new operator.",
        ),
        "bad-record": (
            "The record is malformed, or of a type that cannot be published manually.",
            "Publish only signed revocations and orbital elements.",
        ),
        "records-full": (
            "The request contains too many signed records.",
            "Send them in smaller batches.",
        ),
    },
    "Constellations, contacts and routes": {
        "encryption-required": (
            "One end of the packet cannot encrypt, or is not known to.",
            "Upgrade the node that `meshd nodes` marks as unencrypted.",
        ),
        "congested": (
            "More is offered than a link on the path carries. The packet could not have arrived "
            "in time behind the queue, or its source has filled its share of that queue.",
            "Send more slowly, or use a letter or a stream, which wait instead. "
            "`meshd route FROM TO --explain` shows which links are full.",
        ),
        "no-route": (
            "The contact plan has no route to the destination.",
            "Run `meshd route --explain` to see why.",
        ),
        "no-folder": (
            "A client's `folder` cannot be created, or its daemon is reached through a shared API.",
            "Check the daemon's home, or set `MESHD_FOLDER` to a folder that you may write.",
        ),
        "no-plan": (
            "The daemon has no constellation from which to predict contacts.",
            "Start it with `--constellation` or `--catalog`.",
        ),
        "no-sky": (
            "The daemon has no constellation, so it knows no orbits.",
            "Start it with `--constellation` or `--catalog`.",
        ),
        "no-site": (
            "The node is on neither a satellite nor a ground station.",
            "Name a satellite or ground station instead.",
        ),
        "unknown-site": (
            "The constellation has no satellite or ground station of this name.",
            "See the similar names in the message.",
        ),
        "unknown-city": (
            "The city or region is not known.",
            "See the similar names in the message, or give `latitude,longitude`.",
        ),
        "unknown-constellation": (
            "There is no preset of this name.",
            "List the presets with `meshd constellations`.",
        ),
        "unknown-craft": (
            "There is no spacecraft model or file of this name.",
            "Choose one that the message lists, or correct the path.",
        ),
        "bad-craft": (
            "A spacecraft file is invalid.",
            "See [its keys](../research/spacecraft.md#the-spacecraft-file).",
        ),
        "duplicate-name": ("Two sites or shells have the same name.", "Rename one of them."),
        "bad-time": (
            "The time is malformed, or outside the allowed range.",
            "Write it as `2026-03-20T12:00:00Z` or `+20m`.",
        ),
        "bad-duration": (
            "The duration is malformed, ambiguous like `6M`, or longer than one query may cover.",
            "Write it as `90s`, `20m` or `1h`.",
        ),
        "bad-window": (
            "The time window is empty, or outside the contact plan.",
            "Choose another start or length.",
        ),
        "bad-size": ("The size is malformed.", "Write it as `10GB`, `64MiB` or a number of bytes."),
        "bad-count": (
            "A count is out of range, or both ends of a route are the same place.",
            "See the range in the message. For alternative routes, give 1 to 64 and two different "
            "places.",
        ),
        "bad-objective": (
            "The routing objective is not known.",
            "Use `delay`, `hops` or `energy`.",
        ),
        "bad-stay": (
            "The percentage by which a stable path may exceed the best one is out of range.",
            "Give 0 to 1,000 percent.",
        ),
        "bad-step": (
            "The time step is invalid, or results in too many steps.",
            "Use whole milliseconds, and a larger step or shorter duration.",
        ),
        "bad-region": (
            "The region's parameters are out of range, or its GeoJSON does not define an area.",
            "Check its radius, speed and heading, or correct the file as the message says.",
        ),
        "bad-function": (
            "Your own link, routing or placement function failed, or gave an invalid result.",
            "See the line that the message names, and [the rules](../research/own-algorithms.md).",
        ),
        "bad-policy": (
            "A link parameter is unknown or has an invalid value.",
            "Choose from those that the message lists.",
        ),
        "bad-shell": (
            "An orbital shell has impossible parameters.",
            "Fix the number that the message names.",
        ),
        "bad-code": (
            "The constellation code is malformed.",
            "Fix the part that the message names.",
        ),
        "bad-obstruction-map": (
            "The obstruction map of a ground station cannot be read.",
            "Record it again, as a picture in the default colours or as the dish's JSON response.",
        ),
        "starlink-api": (
            "The Starlink API refused a request, could not be reached, or sent an incomplete list.",
            "Check the service account's credentials and permissions, and try again.",
        ),
        "bad-station": (
            "The location of a ground station is invalid.",
            "Give a city, or a latitude and longitude.",
        ),
        "bad-speed": (
            "The speed of the mission clock is out of range.",
            "Use a smaller, positive `--speed`.",
        ),
        "bad-plan": (
            "The file is not a contact plan, is corrupt, or has a number too large to export.",
            "Regenerate it with `meshd topology --out`, or correct the contact that is named.",
        ),
        "other-sky": (
            "The contact plan was computed from different orbital elements or stations.",
            "Use the constellation and stations that it was computed from.",
        ),
        "other-sites": (
            "The two contact plans have no site in common.",
            "Compare plans of the same constellation.",
        ),
        "plan-too-large": (
            "The contact plan would exceed its size limit.",
            "Shorten the time window.",
        ),
        "graph-too-large": (
            "A graph or matrix of `PredictedSky` would have too many links.",
            "Ask for a neighbourhood, a shorter laser range or a smaller constellation.",
        ),
        "empty-plan": (
            "The contact plan has no usable contact.",
            "Check the file: each contact needs a duration, a rate and a range.",
        ),
        "bad-format": ("The export format is not known.", "Choose one that the message lists."),
        "bad-plot": (
            "The figure cannot be written to that path.",
            "Name a `.png`, `.svg` or `.pdf` file in a writable folder.",
        ),
        "not-hypatia": (
            "The constellation cannot be expressed in Hypatia's format.",
            "See the message for what is missing.",
        ),
        "too-many": (
            "There are more satellites than the TLE format can number.",
            "Export a smaller constellation.",
        ),
    },
    "Elements and ephemerides": {
        "not-elements": (
            "The file contains state vectors, but mean orbital elements are required.",
            "Provide a TLE or OMM file.",
        ),
        "bad-elements": (
            "The orbital elements do not describe a valid orbit.",
            "Fix the entry that the message names.",
        ),
        "bad-number": ("A value is not a finite number.", "Fix the entry that the message names."),
        "underground": (
            "The orbit's perigee is below the Earth's surface.",
            "Fix the entry that the message names.",
        ),
        "bad-line": (
            "A line of the file cannot be parsed.",
            "Fix the line that the message names.",
        ),
        "bad-json": ("The file is not valid JSON.", "Fix the line that the message names."),
        "bad-csv": ("The file is not valid CSV.", "Fix the line that the message names."),
        "bad-cdm": (
            "The file is not a valid conjunction data message.",
            "Fix the line that the message names.",
        ),
        "bad-outage": (
            "A planned outage is empty, in the past, too far ahead, or impossible for its node.",
            "Correct `--at`, `--for` or the option that the message names.",
        ),
        "outages-full": (
            "The node has the maximum number of planned outages.",
            "Cancel one, or wait until one has ended.",
        ),
        "unknown-outage": (
            "No planned outage has this id or belongs to this node.",
            "List them with `meshd outage ls`.",
        ),
        "outage": (
            "The node declined or returned a shard because of its planned outage.",
            "Nothing: the shard is placed on another node.",
        ),
        "not-scheduled": (
            "`meshd conjunctions --schedule` could not plan some of the outages.",
            "Read the notes of the failed rows, and run the command again.",
        ),
        "no-radius": (
            "A conjunction data message does not give the size of its objects.",
            "Give the sum of their radii with `--radius-m`.",
        ),
        "bad-xml": (
            "The XML is malformed, or uses forbidden features.",
            "Remove any entity and document type declarations.",
        ),
        "bad-omm": (
            "An Orbit Mean-Elements Message (OMM) has a missing or invalid key.",
            "Fix the key that the message names.",
        ),
        "bad-oem": (
            "An Orbit Ephemeris Message (OEM) has a missing or invalid key.",
            "Fix the key that the message names.",
        ),
        "bad-frame": (
            "The reference frame is not supported.",
            "Use EME2000, GCRF, ICRF, TEME or ITRF.",
        ),
        "bad-time-system": ("The time system is not supported.", "Use UTC, TAI, TT or GPS."),
        "bad-table": (
            "The state vectors cannot be interpolated.",
            "Provide at least two, with increasing times.",
        ),
        "bad-hypatia": (
            "A Hypatia folder cannot be parsed.",
            "Fix the file and line that the message names.",
        ),
        "empty-catalog": (
            "The catalog has no usable element set.",
            "See the preceding messages for why each was rejected.",
        ),
        "empty-ephemeris": (
            "The ephemeris has no usable state vector.",
            "See the preceding messages for why each was rejected.",
        ),
        "catalog-too-large": ("The file has too many element sets.", "Split the file."),
        "ephemeris-too-large": (
            "The ephemerides have too many state vectors in total.",
            "Load fewer files.",
        ),
        "too-many-files": ("The folder has too many files.", "Load fewer files."),
        "epoch-ahead": (
            "The epoch of the orbital elements is too far in the future.",
            "Check the file's epoch, or wait.",
        ),
        "nothing-new": (
            "The daemon already has these orbital elements, or newer ones.",
            "No action is needed.",
        ),
        "updates-full": (
            "Too many updates of orbital elements, or versions of the sky, are pending.",
            "Withdraw one, or wait until one takes effect.",
        ),
        "bad-bookings": (
            "A file of booked passes cannot be read, lists nothing, or has refused lines.",
            "Correct or remove the lines that the message names.",
        ),
        "bad-booking": (
            "A booking is malformed, or is over before its cancellation would take effect.",
            "Give a station, a satellite, a start and a later end, in UTC.",
        ),
        "too-many-bookings": (
            "More passes are booked or cancelled at once than the limit allows.",
            "Book a shorter period.",
        ),
        "unknown-version": (
            "No version of the sky, or of a resident program, is on record with this number.",
            "List the versions with `meshd elements` or `meshd resident history`.",
        ),
        "sky-behind": (
            "Nodes lack a version of the sky, or the daemon lacks the operator's last manifest.",
            "Wait for their next contact, or publish through another daemon.",
        ),
        "bad-version": (
            "A version of the sky is malformed, is not what was asked for, or cannot be planned.",
            "Publish a correct version, through another daemon if necessary.",
        ),
        "many-retired": (
            "`--complete` would retire so many satellites that the download may be truncated.",
            "Check the files, or add `--force`.",
        ),
        "version-too-large": (
            "A version of the sky exceeds the size limit.",
            "Publish the files in several parts.",
        ),
        "sky-versions-full": (
            "The versions of the sky have too many authors or bytes.",
            "Publish from a node that has published before, or withdraw pending versions.",
        ),
        "not-entitled": (
            "The node is not authorized to publish changes of the sky or outages for this site.",
            "Have an operator sign them, or certify the node for the role `elements`.",
        ),
    },
}
"""The meaning and the remedy of each code, grouped by section of the errors page."""
