# consensual serve as an image; the stage `test` runs the test suite.
FROM python:3.13-slim AS test
# `--more` installs uWSGI and sysv_ipc, which have no wheels.
# hadolint ignore=DL3008
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /consensual
COPY requirements*.txt ./
COPY requirements requirements
COPY .ci/environment.py .ci/requirements*.txt .ci/
RUN python .ci/environment.py requirements-tests.txt
COPY . .
ENTRYPOINT ["./run-tests.sh"]

FROM python:3.13-slim AS serve
WORKDIR /consensual
COPY requirements.txt setup.py pyproject.toml README.md LICENSE ./
COPY requirements requirements
COPY consensual consensual
# hadolint ignore=DL3013
RUN python -m pip install --no-cache-dir '.[serve]'
RUN useradd --system --uid 1000 --key SYS_UID_MAX=1000 consensual \
    && install -d -o consensual -m 700 /data /tokens
USER 1000
VOLUME /data
EXPOSE 8000
ENV CONSENSUAL_NODES=http://localhost:8000
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=10s --timeout=5s --start-period=20s CMD ["consensual", "probe"]
ENTRYPOINT ["consensual"]
CMD ["serve", "--help"]
