"""Numbers, sets and maps on three whole replicas, held against what people expect of them."""
