# Save as .gitlab-ci.yml. The variables SWARM_ARCHIVE and SWARM_SHA256 are the URL and the checksum of an
# archive of the release that the swarm runs. Give DEPLOY_CONTEXT one value for preview/*, and a protected one
# for the environment production: any branch can name that environment. PREVIEW_USERS has a line user:password.
default:
  image: buildpack-deps:bookworm-curl
  before_script:
    - curl -fsSL -o /tmp/swarm.tar.gz "$SWARM_ARCHIVE"
    - echo "$SWARM_SHA256  /tmp/swarm.tar.gz" | sha256sum --check
    - tar -xzf /tmp/swarm.tar.gz -C / --strip-components=2 --wildcards '*/root/usr/local/bin/swarmctl'

release:
  script: sh deploy.sh release shop
  environment: production
  resource_group: production
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH

preview:
  script: sh deploy.sh preview "$CI_MERGE_REQUEST_IID"
  variables:
    PREVIEW_DOMAIN: preview.example.com
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    url: https://pr-$CI_MERGE_REQUEST_IID.preview.example.com
    on_stop: remove-preview
  resource_group: preview-$CI_MERGE_REQUEST_IID
  rules:
    - if: $CI_MERGE_REQUEST_IID

remove-preview:
  script: sh deploy.sh remove "$CI_MERGE_REQUEST_IID"
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    action: stop
  allow_failure: true
  rules:
    - if: $CI_MERGE_REQUEST_IID
      when: manual
