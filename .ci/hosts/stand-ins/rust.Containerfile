# Stands in for Rust's image. It has only what the README demands: Rust and a C compiler.
FROM localhost/base
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev
COPY toolchain /usr/local/
ENV CARGO_HOME=/usr/local/cargo CARGO_NET_OFFLINE=true
