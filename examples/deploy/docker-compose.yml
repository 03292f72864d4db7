# For development only: a single etcd server without authentication. Needs Compose 2.23.1 or later.
name: leasehold
services:
  etcd:
    image: quay.io/coreos/etcd:v3.6.17
    command:
      - etcd
      - --data-dir=/data
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://127.0.0.1:12379
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["etcd:/data"] # fencing tokens restart if the data is lost
  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    extra_hosts: ["host.docker.internal:host-gateway"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./rules.yml:/etc/prometheus/rules.yml:ro
  grafana:
    image: grafana/grafana:12.1.0
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboard.json
    volumes: ["./dashboard.json:/etc/grafana/dashboard.json:ro"]
    configs: [{ source: datasource, target: /etc/grafana/provisioning/datasources/prometheus.yml }]
configs:
  datasource:
    content: |
      apiVersion: 1
      datasources:
        - { name: Prometheus, type: prometheus, access: proxy, url: "http://prometheus:9090" }
volumes:
  etcd:
