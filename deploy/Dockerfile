# A drop-in replacement for WuKongIM v2's image, with the same entry point, paths and ports.
# Build it from the root of the repository: docker build -f deploy/Dockerfile -t jindou .
# `deploy/package/build.sh` builds the same image from an existing binary, without Docker.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The build context has no .git: pass --build-arg JINDOU_COMMIT=$(git rev-parse --short HEAD).
ARG JINDOU_COMMIT=""
RUN cargo build --profile dist --locked
RUN apt-get update && deploy/package/licences.sh >/licences.txt && deploy/package/root.sh target/dist/jindou /licences.txt /image

FROM scratch
COPY --from=build /image /
ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin TZ=Asia/Shanghai HOME=/root
WORKDIR /home
VOLUME /root/wukongim
EXPOSE 5001 5100 5172 5200 5210 5300 11110
# A node does not answer while it repartitions its state. The first success ends the start period.
HEALTHCHECK --interval=10s --timeout=10s --start-period=1h --retries=3 CMD jindou health
ENTRYPOINT ["/home/app", "--config=/root/wukongim/wk.yaml", "--ignoreMissingConfig=true"]
