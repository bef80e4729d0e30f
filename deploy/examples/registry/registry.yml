# The settings of the registry. Each user in the file htpasswd can read and write all images.
version: 0.1
http:
  addr: :5000
  # The registry does not know the address under which clients reach its route.
  relativeurls: true
auth:
  htpasswd: {realm: registry, path: /run/secrets/htpasswd}
storage:
  filesystem: {rootdirectory: /var/lib/registry}
