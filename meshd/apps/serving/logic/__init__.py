"""Decision logic for model serving, written sans-I/O. `meshd.apps.serving` does the I/O.

Each served model has a controller (`controller`), which looks up the satellites that pass over each
place (`coverage`) and assigns the model's replicas to them (`assignments`). A client reads these
assignments to choose the replica for a request (`choice`). The client also keeps the state of its
requests, so that it can resend them to another replica: input frames for an ONNX model
(`frame_session`), or the tokens generated so far for a language model (`generation`). If the
controller's node fails, a standby takes over (`failover`).
"""
