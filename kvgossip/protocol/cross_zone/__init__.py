"""Replication between zones: data enters each zone once, through the zone's gateway."""
