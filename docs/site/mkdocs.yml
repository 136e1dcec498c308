# SPDX-License-Identifier: Apache-2.0
# The site's appearance. build.py adds the navigation and the directories.
site_name: lockstep
site_description: A Raft-replicated state machine server
use_directory_urls: false
strict: true

theme:
  name: material
  font: false # the site loads nothing from other hosts
  features: [navigation.tabs, navigation.sections, navigation.top, search.highlight]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: { icon: material/weather-night, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: { icon: material/weather-sunny, name: Switch to light mode }

extra_css: [site.css]
extra_javascript: [tabs.js]

markdown_extensions:
  - def_list
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tabbed:
      alternate_style: true
  - toc:
      permalink: true
      toc_depth: 3
      # The same anchors as on GitHub, so that a link works in both places.
      slugify: !!python/object/apply:pymdownx.slugs.slugify { kwds: { case: lower } }
