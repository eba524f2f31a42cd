# build.py adds the navigation, the sections of llms.txt and the site's URL.
site_name: Fastpaca
site_description: A server that stores the conversations of LLM applications and builds the next request for the model.
docs_dir: pages
site_dir: html
validation:
  invalid_links: true
  invalid_link_anchors: true
theme:
  font: false # No requests to other hosts.
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
extra_css: [docs/site/wide.css]
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
plugins:
  search: {}
  llmstxt:
    full_output: llms-full.txt
