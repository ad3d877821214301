"""Address handling: parsing, DNS resolution of seeds, and choosing the address to advertise."""
