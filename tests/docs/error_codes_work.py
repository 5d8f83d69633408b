"""Explanations of the error codes of jobs, blobs, letters, services, models and tunnels."""

WORK_CODES: dict[str, dict[str, tuple[str, str]]] = {
    "Jobs": {
        "bad-job-file": (
            "The job file is invalid.",
            "Fix each error, which is listed with its line; see [Job files](job-file.md).",
        ),
        "missing-file": (
            "A file that the job names does not exist.",
            "Check the path, which is relative to the job file.",
        ),
        "bad-requirement": (
            "A Python requirement is invalid or unknown, conflicts, or has no wheel for the nodes, "
            "or the source that its project declares cannot be used.",
            "Change the requirement that the message names, or build a wheel for it.",
        ),
        "bad-script": (
            "A script is not Python source, or its header (PEP 723) is invalid.",
            "Correct what the message names.",
        ),
        "no-uv": (
            "uv, which resolves requirements, is not installed.",
            "Run the install command in the message.",
        ),
        "file-too-large": ("A file exceeds its size limit.", "Split the file."),
        "bad-folder": (
            "A folder holds a link or a special file, or cannot be read, written or watched.",
            "Replace or remove the file that the message names, or choose another folder.",
        ),
        "folder-limit": (
            "A folder has too many files or bytes, or a path in it is too long.",
            "Leave out what is not needed, or split the folder.",
        ),
        "no-accelerator": (
            "The requested accelerator fails to start on the node.",
            'Check its driver, or set `accelerator = "any"`.',
        ),
        "bad-model": (
            "The model cannot be loaded or split into stages.",
            "See the message. `meshd job validate` checks a model without a daemon.",
        ),
        "too-many-stages": (
            "The model cannot be split into the requested number of stages.",
            "Use a smaller `--split`.",
        ),
        "bad-input": (
            "The input does not match what the model or program expects.",
            "Run `meshd job validate` to see what is expected.",
        ),
        "bad-job": (
            "The job specification is inconsistent or incomplete.",
            "Run `meshd job validate` to list every error.",
        ),
        "bad-job-id": ("The job id is malformed.", "Use 1 to 40 letters, digits and `. _ -`."),
        "job-exists": ("A different job already has this id.", "Choose another id."),
        "withdrawn": (
            "A strict submission did not reach the job's guardians in time. No shard has run.",
            "Check `meshd nodes`, and submit the job again. Its id is free.",
        ),
        "outcome-unknown": (
            "A strict submission could neither confirm nor withdraw the job, which may still run. "
            "Or a request to a service with guardians went unanswered, and may still take effect.",
            "Submit the same job with the same id at the same node, which is safe. Repeat a "
            "service's request with the same id.",
        ),
        "not-durable": (
            "A strict submission repeats a running job that too few guardians hold.",
            "Check `meshd nodes`. The job keeps running, and recruits guardians when it can.",
        ),
        "unknown-job": ("This daemon has no such job.", "List the jobs with `meshd job ls`."),
        "ambiguous-job": (
            "Several job ids start with this prefix, or jobs of several nodes have this id.",
            "Give more characters of the id, or one of the identities in the message.",
        ),
        "unknown-shard": (
            "The job has no shard with this index.",
            "Choose one from the range in the message.",
        ),
        "forgotten": (
            "The record of the shard's placement is no longer available.",
            "Request explanations before the daemon restarts.",
        ),
        "unknown-operator": (
            "The job requires the nodes of an operator that this daemon does not trust.",
            "Add the operator with `--trust`, or change `placement.operator`.",
        ),
        "no-candidates": (
            "No known node can run the job.",
            "`meshd job explain` gives the reason for each node. Command jobs need "
            "`--allow-command`, and a shard needs a node with enough slots and memory. "
            'The nodes of another operator need `placement.operator = "any"`.',
        ),
        "starts-too-late": (
            "No node that may run the job is in its region, or in sunlight, before its deadline.",
            "Give the job the longer deadline that the message names, or a larger region.",
        ),
        "pass-too-short": (
            "A shard takes longer than any node stays in the job's region, or in sunlight.",
            "Split the work into shorter shards, correct `estimate_s`, or choose a larger region.",
        ),
        "book-full": (
            "The daemon has its maximum number of running jobs.",
            "Wait, or submit the job to another node.",
        ),
        "stopped": (
            "A run was ended on request, as by a cancellation or a handover.",
            "No action is needed.",
        ),
        "not-running": (
            "The job has ended, or the service or model has been stopped.",
            "No action is needed.",
        ),
        "other-operator": (
            "The job, service or model was started at a node of another operator, so this node may "
            "not cancel, retry, remove or stop it.",
            "Ask that operator to do so at one of its nodes.",
        ),
        "not-leading": (
            "Another node coordinates the job. A cancellation is forwarded to it, so this means "
            "that it has not confirmed one.",
            "Repeat the request on the node that the message names. If that node has lost the job, "
            "submit it again under a new id.",
        ),
        "not-finished": (
            "The job has not completed, so its results are not available yet.",
            "Wait for it with `meshd job watch`.",
        ),
        "results-evicted": (
            "The results were removed, or lost with the sink's disk.",
            "Run `meshd job retry` on a guardian, or submit the job again under a new id.",
        ),
        "result-elsewhere": (
            "The results are delivered to another node.",
            "Repeat the request on the node that the message names.",
        ),
        "no-quorum": (
            "No majority of a service's guardians is in reach, so this attempt changed nothing. Or "
            "too few workers answered in a round of the training example.",
            "Try again later, or at another node. For training, add nodes or lower `--quorum`.",
        ),
        "no-receipts": (
            "The job ran in child jobs, whose hosts check receipts but do not pass them on.",
            "Use `meshd job show` for the node and the run time of each shard.",
        ),
        "results-expired": (
            "The sink has deleted the results, under `--results-max-age` or `--results-max-mb`.",
            "Run the job again under a new id, and save its results sooner.",
        ),
        "still-running": (
            "The job to be removed has not ended, or its sink or a restored node cannot tell. "
            "Or the service to be removed has not been stopped with `meshd service stop`.",
            "Wait for it, or cancel it with `meshd job cancel`. If the sink cannot tell, remove it "
            "on the node that accepted it. If no node can tell, give `--force`.",
        ),
        "job-in-use": (
            "The job is a turn of a service, or a part of a standing job or of a larger job. Or "
            "another job waits for its outputs, or runs on those that are to be removed.",
            "Leave a part; whatever started it deletes it. Wait for the other job, or cancel it.",
        ),
        "predecessor-failed": (
            "The job that this one follows with `outputs_of` has failed.",
            "Retry that job, and then this one.",
        ),
        "predecessor-cancelled": (
            "The job that this one follows with `outputs_of` was cancelled.",
            "Retry that job, and then this one.",
        ),
        "listing-lost": (
            "The sink of the job that this one follows no longer has the list of its outputs.",
            "Retry that job, and then this one.",
        ),
        "no-outputs": (
            "The job that this one follows has published no file, or none that matches.",
            "Compare the pattern with `meshd job result` of that job.",
        ),
        "too-many-outputs": (
            "With a shard for each output of the job that it follows, a job exceeds a limit.",
            "Divide the outputs among several jobs with patterns in `published`.",
        ),
        "outputs-changed": (
            "The job that this one follows has run again, and has made other files than before.",
            "Submit a new job, since a retry would mix results from both versions.",
        ),
        "not-reusable": (
            "The job in `reuse` belongs to another user, or was submitted at another node. "
            "A libp2p client cannot reuse any.",
            "Name a job of your own, and submit at the node where that one was submitted.",
        ),
        "not-retryable": (
            "The job is running, has completed and lost nothing, or has had too many attempts.",
            "Wait until it has failed, cancel it, or submit it with a new id.",
        ),
        "output-changed": (
            "`meshd job run` has printed output that is not the result, because the shard was run "
            "again, overwrote its output or wrote `out/result`.",
            "Discard the output, and get the right one with `meshd job result`.",
        ),
        "job-failed": (
            "The job failed or was cancelled, so it has no complete result.",
            "See `meshd job show` and `meshd job logs` for the reason.",
        ),
        "shard-too-large": (
            "A shard's description does not fit in one packet.",
            "Give it fewer inputs or a shorter command.",
        ),
        "rule-": (
            "A placement rule has refused a shard. The rest of the code is the rule's own.",
            "See the shard's message, and [the answers of rules](placement-rules.md#answers).",
        ),
        "no-agreement": (
            "Redundant runs of a verified shard produced different outputs, or files in `out/`.",
            "Set `tolerance`, or make the program deterministic. Write logs to standard error.",
        ),
        "upstream-missing": (
            "A shard cannot get the files that earlier stages left in `out/`.",
            "Rename anything called `upstream-out` in the job's image. If the files did not "
            "arrive, check the disk of their node, and use `meshd job retry`.",
        ),
        "cannot-join": (
            "The outputs cannot be joined into one file.",
            "Write them as separate files with `-o FOLDER/`.",
        ),
        "remote-not-allowed": (
            "The daemon does not accept work from other nodes, or from those of another operator.",
            "Ask its operator to set `--accept-jobs yes`.",
        ),
    },
    "Shard failures": {
        "command-not-allowed": (
            "The node does not run command jobs, or cannot confine this one.",
            "Start the node with `--allow-command`. On a Mac it also needs `--sandbox off`.",
        ),
        "command-failed": ("The program exited with an error.", "See `meshd job logs`."),
        "environment-failed": (
            "The node cannot build the job's Python environment, or has no room for it.",
            "Raise `--environments-max-mb` on the node, or require fewer packages.",
        ),
        "bad-image": (
            "The container image is damaged, is not for Linux, or is one of several in its file.",
            "Save the image again, or choose one as `PATH:TAG`.",
        ),
        "image-too-large": (
            "The container image exceeds a [limit](limits.md#container-images) of size or files.",
            "Make the image smaller.",
        ),
        "image-unavailable": (
            "The image is not a file, and skopeo is missing or cannot fetch it from a registry.",
            "Install skopeo and log in, or give the file that `docker save` writes.",
        ),
        "bad-module": ("The WebAssembly module cannot be started.", "Build it for WASI preview 1."),
        "unknown-import": (
            "The module has imports that WASI preview 1 does not provide.",
            "Build it for WASI preview 1.",
        ),
        "wasm-failed": ("The WebAssembly module exited with an error.", "See `meshd job logs`."),
        "wall-limit": (
            "The shard ran for longer than `limits.wall_s`.",
            "Raise the limit, or use smaller shards.",
        ),
        "memory-limit": (
            "The shard used more memory than `limits.memory_mb`.",
            "Raise the limit, or use smaller shards.",
        ),
        "output-limit": (
            "The shard's output is larger than `limits.output_mb`.",
            "Raise the limit, or write less.",
        ),
        "scratch-limit": (
            "The shard's files exceed `limits.scratch_mb` in size or number, or they fill a disk "
            "that is smaller than that.",
            "Raise the limit, or remove temporary files sooner.",
        ),
        "task-limit": (
            "The program had more processes and threads than its node allows one run. Children "
            "that have ended count until their parent waits for them.",
            "Start fewer at once and wait for them, or raise the node's limit on tasks.",
        ),
        "memory-shortage": (
            "The node ran out of memory, and the kernel may have killed a process of the run. "
            "The run does not count, and uses no retry.",
            "Declare the job's memory with `--memory`, so that fewer shards run at once.",
        ),
        "task-shortage": (
            "The node could start no more processes or threads. The run does not count, and uses "
            "no retry.",
            "End the program that leaks them, or raise the node's limit on tasks.",
        ),
        "bad-answers": (
            "The file `$MESHD_ANSWERS` of a service's turn has a wrong number of lines, is too "
            "large, is not UTF-8, or is not a regular file. The turn is discarded.",
            "Write one short line of text for each request, or do not create the file.",
        ),
        "out-files-limit": (
            "The files that the shard left in `out/` are too large, too many or unreadable.",
            "Use smaller shards, or keep temporary files outside `out/`.",
        ),
        "out-files-lost": (
            "A node of release 0.2.0 or earlier discarded any files that a shard left in `out/`.",
            "Run the job again.",
        ),
        "open-files-limit": (
            "A process of the shard had too many files open at once.",
            "Close files sooner.",
        ),
        "fuel-limit": (
            "The module exhausted its instruction budget, `limits.fuel`.",
            "Raise the limit.",
        ),
        "crashed": (
            "The worker process crashed.",
            "See `meshd job logs`. The shard is retried on other nodes.",
        ),
    },
    "Blobs and letters": {
        "bad-cid": (
            "The text is not a valid content id (CID).",
            "Copy the CID from `meshd blob put` or `meshd blob ls`.",
        ),
        "blob-missing": (
            "The node does not have the blob.",
            "Use `--from` to name a node that has it.",
        ),
        "fetch-timeout": (
            "No data of the blob arrived in time, usually because its source is unreachable.",
            "Run the same command later to resume the transfer.",
        ),
        "blob-too-large": (
            "The blob exceeds the maximum blob size, or the capacity of the store.",
            "Split the file, or raise `blobs_max_mb`.",
        ),
        "blob-damaged": (
            "A stored blob did not match its content id, or its file had vanished. It was deleted.",
            "Publish or upload it again, or run its job again. If it recurs, check the disk.",
        ),
        "hash-mismatch": (
            "The data does not match its content id.",
            "Fetch the blob again, from another node.",
        ),
        "size-changed": (
            "A blob does not have the size that its listing or its source has given.",
            "Nothing is needed if the shard runs again. Otherwise, check that node's disk.",
        ),
        "bad-range": (
            "The offset is beyond the end of the blob.",
            "Use an offset no greater than the blob's size.",
        ),
        "kept-full": (
            "The maximum number of blobs is already pinned.",
            "Unpin one with `meshd blob keep --drop`.",
        ),
        "bad-file-name": (
            "The name of a published file or output, or a pattern, is invalid.",
            "Use a relative path of at most 255 characters.",
        ),
        "files-full": (
            "Published files have reached their limit in number or in size.",
            "Remove some with `meshd file rm`, set `files_max_mb`, or raise `blobs_max_mb`.",
        ),
        "name-taken": (
            "Another published file has the name, and is not replaced.",
            "Remove that file, or use another name.",
        ),
        "no-such-files": (
            "No published file matches the pattern.",
            "See `meshd file ls`. A node that is out of contact lists new files at its next pass.",
        ),
        "holder-gone": (
            "A node with matching files, a standing job, or the only copy of a running job's input "
            "has left or has been declared dead.",
            "Start that node again, or search other nodes. `meshd job retry` resumes a failed job.",
        ),
        "no-second-holder": (
            "No other node keeps the second copy of a job's published outputs.",
            "Start another node of the same operator, or drop `publish_copies`.",
        ),
        "attempt-superseded": (
            "The job was retried while it still ran, and the retry has published its outputs.",
            "Use the outputs of the retry. Retry any job that followed this attempt.",
        ),
        "outputs-lost": (
            "A node was lost with published outputs of a job that was still running.",
            "Run `meshd job retry`, which makes them again. `publish_copies = 2` prevents this.",
        ),
        "copies-surplus": (
            "A node has removed second copies of outputs, because another node keeps them instead.",
            "Nothing.",
        ),
        "job-forgotten": (
            "A node has lost the record of an old job, because its archive was full or the record "
            "was damaged. The job's results and outputs stay.",
            "Remove the jobs that you no longer need with `meshd job rm`, or check the disk.",
        ),
        "outputs-removed": (
            "A node has removed a job's published outputs for `meshd job rm --outputs`.",
            "Nothing.",
        ),
        "outputs-superseded": (
            "A node has removed published outputs that a later run of their shards has made again.",
            "Nothing.",
        ),
        "outputs-withdrawn": (
            "A node has removed the published files of a run that was not delivered.",
            "Nothing. If the shard runs again, that run publishes its own.",
        ),
        "outputs-missing": (
            "A pattern matches only a part of a job's outputs, because that job has not completed "
            "or some were removed.",
            "`--outputs-of` waits for a job, and `meshd job retry` makes outputs again. "
            "`--partial` takes those that are there.",
        ),
        "outputs-mixed": (
            "A pattern matches several runs over the same inputs, or files in a job's folder that "
            "the job has not made.",
            "Use `--outputs-of`, or remove the others. `--partial` takes all of them.",
        ),
        "list-missing": (
            "A node has published files, but its first list of them has not arrived yet.",
            "Submit the job after the next contact, or name the nodes to search with "
            "`--published-on`. `--partial` leaves that node out.",
        ),
        "file-expired": (
            "A node's retention has removed a published file.",
            "Raise `--files-max-mb` or `--files-max-age` if such files are still needed.",
        ),
        "being-written": (
            "A file in a watched folder has changed lately, or is open for writing.",
            "Wait. It is published when it is complete.",
        ),
        "temporary-name": (
            "A file in a watched folder has the name of an unfinished file.",
            "Rename it when it is complete.",
        ),
        "not-watched": (
            "The folder is not watched.",
            "List the watched folders with `meshd file watch`.",
        ),
        "watches-full": (
            "The maximum number of folders is already watched.",
            "Stop a watch, or watch a folder that contains the others.",
        ),
        "letters-full": ("Too many outgoing letters are waiting for delivery.", "Retry later."),
        "expires-before-arrival": (
            "The letter or packet would expire before its predicted arrival.",
            "Give it a longer lifetime.",
        ),
        "letter-too-large": (
            "The letter exceeds the size limit.",
            "Store the data as a blob and send its CID.",
        ),
        "urgent-full": (
            "The maximum number of urgent letters is waiting for delivery.",
            "Retry later, or send an ordinary letter.",
        ),
        "urgent-too-large": (
            "The letter exceeds the size limit of urgent letters.",
            "Send a short urgent letter, and the rest in an ordinary one.",
        ),
        "unknown-letter": (
            "The letter does not exist here, or has already been acknowledged.",
            "List undelivered letters with `meshd letter ls`. `meshd letter rm` takes a number in "
            "the mailbox of the node on which it runs.",
        ),
        "port-full": (
            "The receiver has too many unread letters at that port.",
            "Check the port's name. The sender retries automatically.",
        ),
        "stream-passed": (
            "The letter's stream is already past it, or a restored sender had settled it before.",
            "Send it again unless it has been read.",
        ),
        "receipts-unconfirmed": (
            "The receiver remembers too many read letters that the sender may still repeat.",
            "The sender confirms their receipts and retries automatically.",
        ),
        "share-full": (
            "The receiver has too many unread letters from this sender.",
            "Read them at the receiver. The sender retries automatically.",
        ),
        "mailbox-full": (
            "The receiver's mailbox is full.",
            "Read the letters at the receiver. The sender retries automatically.",
        ),
    },
    "Executors": {
        "worker-lost": (
            "A call's worker was lost, and the call was bound to it or had no retries left.",
            "Submit the call again if it is safe to repeat.",
        ),
        "worker-killed": (
            "Three workers died while running the same call.",
            "Read the reason in the message. If it is a limit, raise `memory_mb` or `wall_s`.",
        ),
        "worker-start-failed": (
            "Three workers in a row died or ran out of time before they were ready.",
            "Read the reason in the message, and check the initializer, `memory_mb` and `wall_s`.",
        ),
        "initializer-failed": (
            "The executor's initializer raised an exception on a worker.",
            "Read the exception's cause, which has the remote traceback.",
        ),
        "unknown-executor": ("The executor is not open on this daemon.", "Open a new one."),
        "executors-full": ("The daemon has too many open executors.", "Shut one of them down."),
        "nested-executor": (
            "An executor that was opened inside a call has no daemon, or found no free slot.",
            "Submit the inner calls from the main program, and pass their futures as arguments.",
        ),
    },
    "Services": {
        "bad-service": (
            "The name or specification of a service or served model is invalid, its command "
            "would lose requests, or the program of an update would erase the service's state.",
            "See the message for details.",
        ),
        "service-exists": (
            "A service or model of this name is already running.",
            "Stop it with `meshd service stop` or `meshd model stop`.",
        ),
        "name-conflict": (
            "A model was cancelled, because another was served later under the same name.",
            "Serve it again with another `--name`.",
        ),
        "bad-project": (
            "The table of a resident program in `pyproject.toml` is missing or invalid.",
            "Fix each error, which is listed with its key; see [Projects](projects.md).",
        ),
        "resident-exists": (
            "A resident program with this name exists, or the node runs another origin's.",
            "Use `meshd resident update` or `run --take-over`, or choose another name.",
        ),
        "takeover-not-allowed": (
            "A node without an operator refuses to hand a resident program to an origin that is "
            "not on its allow list.",
            "Use a node that is on the list, or give the mesh an operator as `meshd doctor` says.",
        ),
        "resident-full": (
            "A node runs, or has started, its maximum number of resident programs.",
            "Stop and remove one with `meshd resident stop` and `meshd resident rm`.",
        ),
        "secret-missing": (
            "A resident program lists a secret for which it has no value.",
            "Set the variable in your environment, and name it with `--secret`.",
        ),
        "unknown-resident": (
            "The node has no such resident program, or only another node may change it.",
            "List the programs with `meshd resident ls`.",
        ),
        "foreign-operator": (
            "A node refuses a resident program from a node of another operator.",
            "Start the program from a node of the same operator.",
        ),
        "standing-full": (
            "A node has its maximum number of standing jobs, or one that matches a new file has a "
            "full backlog or a silent submitter.",
            "Remove a standing job with `meshd standing rm`, let its submitter collect the "
            "results, or revoke a submitter that is lost.",
        ),
        "request-refused": (
            "A service has too many unanswered requests. Or an update was overtaken by another, or "
            "came from a node whose work the service's leader does not accept.",
            "Ask again after its next turn. For an update, follow the message.",
        ),
        "update-in-progress": (
            "Another update of the service is waiting for its trial turn.",
            "Try again when that update has ended.",
        ),
        "answers-unsupported": (
            "The program wrote answers that a guardian cannot store. The request was not applied.",
            "Upgrade the service's leader, and send the request with a new id.",
        ),
        "services-full": (
            "The daemon has its maximum number of services or models.",
            "Stop one of them.",
        ),
        "ambiguous-service": (
            "Several running services have this name, or for a removal several stopped ones.",
            "Give one of the identities in the message.",
        ),
        "request-exists": (
            "A service has had a request with this id and another text.",
            "Choose a new id.",
        ),
        "too-few-guardians": (
            "Too few known nodes can guard the service.",
            "Start or upgrade more daemons, or ask for fewer guardians.",
        ),
        "unknown-service": (
            "This daemon has no such service.",
            "List the services with `meshd service ls`.",
        ),
    },
    "Served models": {
        "unknown-model": (
            "No model of this name is served, or the model hub has none.",
            "List the served models with `meshd model ls`.",
        ),
        "missing-extra": (
            "A package is missing, such as the `models` extra or one that a node's install omits.",
            "Run the install command in the message.",
        ),
        "hub-unreachable": ("The model hub does not respond.", "Retry, or name a local folder."),
        "wrong-kind": (
            "A request or an update is for another kind of model, such as a prompt for arrays.",
            "Check the model's kind with `meshd model ls`.",
        ),
        "not-keeper": (
            "Another daemon controls this model, or has served it.",
            "Stop or update the model on that daemon.",
        ),
        "context-full": (
            "The messages fill the model's context window, or a text is too long to embed.",
            "Shorten them, serve a language model with a larger `--context`, or ask an embedding "
            "model to `truncate`.",
        ),
        "over-quota": (
            "The client exceeded the rate limit set with `--quota`.",
            "Wait for the time that the message gives.",
        ),
        "replica-busy": (
            "The request queue of a replica, or a daemon's queue for a language model, is full.",
            "Retry later, or raise `--replicas-max`.",
        ),
        "bad-answer": (
            "A served server or a daemon gave an answer that the command cannot read.",
            "For a server, read `meshd model logs`, or call its own paths with an HTTP client.",
        ),
        "replica-lost": (
            "A served server or its node failed during a request that could not be repeated.",
            "Send the request again if it may run twice, and read `meshd model logs`.",
        ),
        "gpus-taken": (
            "Other models or resident programs hold the GPUs that a replica needs on a node.",
            "Another node is tried. To share a GPU, give each model and program `--gpu-memory`.",
        ),
        "replicas-full": (
            "A node already hosts as many replicas as its slots allow.",
            "No action is needed: another node is tried.",
        ),
    },
    "Tunnels": {
        "bad-port": (
            "A port forward or target is malformed.",
            "Use one of the forms that the message shows.",
        ),
        "not-exposed": (
            "The other node has not exposed that target to this node.",
            "Run `meshd tunnel expose` on the other node.",
        ),
        "target-unreachable": (
            "The other node cannot connect to the target.",
            "Start the target server. If it is a job or a resident program, see "
            "[Servers in the sandbox](../guide/tunnels.md#servers-in-the-sandbox).",
        ),
        "node-too-old": (
            "The other node runs a release that is too old for this request.",
            "Upgrade that node. Relays need no upgrade.",
        ),
        "stream-closed": ("The other end closed the stream.", "Reconnect."),
        "streams-full": ("Too many connections are open.", "Close some of them."),
        "node-stopped": (
            "The daemon at one end of the tunnel was stopped.",
            "Reconnect when it is running again.",
        ),
        "exposed-to-all": (
            "A single node cannot be removed from a target that is exposed to every node.",
            "Expose the target again, and list the nodes that keep access with `--to`.",
        ),
        "still-exposed": (
            "The target's own rule was removed, but the rule for a network includes the target.",
            "Remove that rule too, or replace it with smaller networks.",
        ),
        "unknown-forward": (
            "No saved forward matches.",
            "See `meshd tunnel forward --list`. Stop a forward in a terminal with Ctrl-C.",
        ),
        "forwards-full": (
            "Too many forwards are saved.",
            "Remove some, or use `meshd tunnel proxy`.",
        ),
        "exposures-full": (
            "Too many targets are exposed.",
            "Combine them into port ranges or networks.",
        ),
    },
}
"""The meaning and the remedy of each code, grouped by section of the errors page."""
