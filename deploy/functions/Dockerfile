# The function worker. Build from the root of the repository:
#   docker build -t geminga-functions:0.5.0 deploy/functions

FROM maven:3.9-eclipse-temurin-17 AS build
ENV GEMINGA_FUNCTIONS_HOME=/opt/geminga/installed
COPY . /opt/geminga
RUN /opt/geminga/install

FROM eclipse-temurin:17-jre
ENV GEMINGA_FUNCTIONS_HOME=/opt/geminga/installed
COPY --from=build /opt/geminga /opt/geminga
USER 65532:65532
WORKDIR /tmp
EXPOSE 6750
ENTRYPOINT ["/opt/geminga/worker"]
