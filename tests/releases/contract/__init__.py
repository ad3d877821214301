"""The Python names that releases have offered, and the identifiers that become data by reflection."""
