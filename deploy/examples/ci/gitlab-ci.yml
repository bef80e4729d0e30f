# Save as .gitlab-ci.yml. The variable SWARM_ARCHIVE is the URL of an archive of the release that the
# swarm runs. Give DEPLOY_CONTEXT one value for the environment production, and one for preview/*.
default:
  image: buildpack-deps:bookworm-curl
  before_script:
    - curl -fsSL "$SWARM_ARCHIVE" | tar -xz -C / --strip-components=2 --wildcards '*/root/usr/local/bin/swarmctl'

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
  # A deployer builds one image at a time.
  resource_group: previews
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
