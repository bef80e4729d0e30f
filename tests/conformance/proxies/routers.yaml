# Traefik as a peer of our proxy, with the routes of src/proxies/options/routes.rs. The longest rule
# wins. An address list reads either the connection or X-Forwarded-For, so each has two routers.
tls:
  certificates:
    - { certFile: shared.crt, keyFile: shared.key }
    - { certFile: other.crt, keyFile: other.key }
http:
  routers:
    open:
      rule: Host(`a.test`) || Host(`p.test`)
      priority: 1
      service: server
    admin:
      rule: Host(`p.test`) && PathRegexp(`^/(admin|deep/er)(/|$)`)
      service: server
      middlewares: [password]
    office:
      rule: Host(`p.test`) && PathRegexp(`^/office(/|$)`)
      service: server
      middlewares: [list]
    office-trusted:
      rule: Host(`p.test`) && PathRegexp(`^/office(/|$)`) && ClientIP(`127.0.0.2`)
      service: server
      middlewares: [forwarded-list]
    both:
      rule: Host(`p.test`) && PathRegexp(`^/both(/|$)`)
      service: server
      middlewares: [list, password]
    both-trusted:
      rule: Host(`p.test`) && PathRegexp(`^/both(/|$)`) && ClientIP(`127.0.0.2`)
      service: server
      middlewares: [forwarded-list, password]
    closed:
      rule: Host(`p.test`) && PathRegexp(`^/closed(/|$)`)
      service: server
      middlewares: [page, maintenance]
    closed-trusted:
      rule: Host(`p.test`) && PathRegexp(`^/closed(/|$)`) && ClientIP(`127.0.0.2`)
      service: server
      middlewares: [page, forwarded-maintenance]
    down:
      rule: Host(`p.test`) && PathRegexp(`^/down(/|$)`)
      service: empty
      middlewares: [page]
    zip:
      rule: Host(`p.test`) && PathRegexp(`^/zip(/|$)`)
      service: server
      middlewares: [gzip]
    locked:
      rule: Host(`locked.test`) || HostRegexp(`^[^.]+\.wild\.test\.?$`)
      service: server
      middlewares: [password]
    www:
      rule: Host(`www.p.test`)
      service: server
      middlewares: [redirect]
    tls-open:
      rule: Host(`s.test`) || Host(`u.test`)
      service: server
      tls: {}
    tls-admin:
      rule: Host(`s.test`) && PathRegexp(`^/admin(/|$)`)
      service: server
      middlewares: [password]
      tls: {}
    tls-locked:
      rule: Host(`t.test`)
      service: server
      middlewares: [password]
      tls: {}
  middlewares:
    password:
      basicAuth:
        removeHeader: true
        # Traefik has no plain lines, so these passwords are hashed with SHA-1.
        users:
          - "alice:{SHA}w3QkzGJswDXW5OKZHAJw0FELjfM="
          - "carol:{SHA}fW9g8Cj2D4HubFYMs5FSqxPI3K8="
          - "bob:$2y$05$cybYXGN6B0LPiSMyh3CHh.Lks672nTYqQGXXaGtOsWZmTY1vRkVte"
    list:
      ipAllowList:
        sourceRange: &allowed [127.0.0.3, 203.0.113.0/24, "2001:db8::/32"]
    forwarded-list:
      ipAllowList: { sourceRange: *allowed, ipStrategy: { excludedIPs: [127.0.0.2] } }
    maintenance:
      ipAllowList: { sourceRange: *allowed, rejectStatusCode: 503 }
    forwarded-maintenance:
      ipAllowList:
        { sourceRange: *allowed, rejectStatusCode: 503, ipStrategy: { excludedIPs: [127.0.0.2] } }
    page:
      errors: { status: ["503"], service: page, query: / }
    redirect:
      redirectRegex: { regex: "^http://[^/]+(.*)", replacement: "http://p.test${1}", permanent: true }
    gzip:
      compress:
        encodings: [gzip]
        includedContentTypes:
          [text/html, text/plain, text/css, text/javascript, application/json,
           application/javascript, application/xml, image/svg+xml]
  services:
    server: { loadBalancer: { servers: [{ url: "http://127.0.0.1:9000" }] } }
    page: { loadBalancer: { servers: [{ url: "http://127.0.0.1:9001" }] } }
    empty: { loadBalancer: { servers: [] } }
