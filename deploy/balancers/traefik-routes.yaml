# Traefik as the load balancer of a cluster:
#
#   traefik --entrypoints.web.address=:8080 --providers.file.filename=traefik-routes.yaml
#
# Do not add the middleware `buffering`: it holds streams back.
#
# Kafka's logins need TLS: remove each "#tls". If the nodes have TLS, with a certificate for the name
# sluice, remove each "#node-tls", and write https in their URLs.
#tls tls:
#tls   stores:
#tls     default:
#tls       defaultCertificate: {certFile: /etc/sluice/tls.crt, keyFile: /etc/sluice/tls.key}
http:
  routers:
    sluice:
      rule: PathPrefix(`/`)
      service: sluice
      middlewares: [retry]
      #tls tls: {}
  middlewares:
    # Try another node if the connection fails. Traefik sends no request twice.
    retry:
      retry:
        attempts: 3
  services:
    sluice:
      loadBalancer:
        servers:
          - url: http://sluice-0:8080
          - url: http://sluice-1:8080
          - url: http://sluice-2:8080
        healthCheck: {path: /readyz, interval: 1s, timeout: 3s}
        serversTransport: sluice
  serversTransports:
    sluice:
      #node-tls serverName: sluice
      #node-tls rootCAs: [/etc/sluice/ca.crt]
      forwardingTimeouts:
        dialTimeout: 2s
        # Less than http.keep_alive of the nodes (75 s), so that a node never closes first.
        idleConnTimeout: 60s
