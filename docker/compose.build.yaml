# Builds the image from this checkout, instead of first looking for an image of that name in a registry.

services:
  setup:
    pull_policy: build
  n1: &local
    pull_policy: never
  n2: *local
  n3: *local
  n4: *local
  n5: *local
  node: *local
  chaos: *local
