"""Convert ONNX files and Hugging Face language models into blobs that the mesh can serve.

`checkpoint` reads a Hugging Face model folder, `stage_graph` builds a range of its layers as one
ONNX model, and `package` produces the blobs. Satellites then need only onnxruntime to run them.
"""
