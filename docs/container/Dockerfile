# Build from the root of a checkout: docker build -f docs/container/Dockerfile -t meshd .
FROM python:3.14-slim

ENV PATH=/opt/meshd/bin:/usr/local/bin:/usr/bin:/bin
COPY install.lock /src/
RUN python3 -m venv /opt/meshd \
 && pip install --quiet --no-cache-dir --no-deps --require-hashes -r /src/install.lock

COPY pyproject.toml README.md LICENSE /src/
COPY meshd /src/meshd
COPY protocols /src/protocols
COPY sim /src/sim
RUN pip install --quiet --no-cache-dir --no-deps /src
RUN python -m meshd.host.adapters.compiler

# A new volume inherits the owner of its mount point. /srv/mesh is for files that nodes share.
RUN echo 'meshd:x:10001:10001::/var/lib/meshd:/usr/sbin/nologin' >>/etc/passwd \
 && install -d -m 755 /var/lib /srv \
 && install -d -m 700 -o 10001 -g 10001 /var/lib/meshd /srv/mesh
USER 10001:10001
# On a processor without AVX2, the routing kernels are recompiled once and cached in the volume.
ENV MESHD_HOME=/var/lib/meshd MESHD_LISTEN=/ip4/0.0.0.0/tcp/4001 NUMBA_CACHE_DIR=/var/lib/meshd/kernels
VOLUME /var/lib/meshd
EXPOSE 4001
HEALTHCHECK --interval=10s --start-period=5m CMD ["meshd", "status"]
ENTRYPOINT ["meshd"]
CMD ["up"]
