apiVersion: 1
providers:
  - name: mortise
    type: file
    options:
      path: /etc/grafana/dashboards
