# Build from the root of the repository: docker build -f examples/kubernetes/Dockerfile -t example.com/orders:1 .
FROM python:3.15-slim
COPY . /src
# The extra is needed only if COORD_ENDPOINTS is a PostgreSQL URL.
RUN pip install --no-cache-dir /src[postgres] flask gunicorn
WORKDIR /app
COPY examples/kubernetes/*.py ./
USER 1000
# gunicorn creates its control socket in the home directory.
ENV HOME=/tmp
