"""Convert ONNX files and Hugging Face language models into blobs that the mesh can serve.

`architecture`, `checkpoint` and `vocabulary` read a Hugging Face model folder. `stage_plan` divides
its layers into stages, `stage_graph` builds each stage as one ONNX model, and `package` produces
the blobs. `embedding` does the same for an embedding model, with `embedding_settings` and
`pooling_graph`. Satellites then need only onnxruntime to run them.
"""
