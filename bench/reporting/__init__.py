"""Generates the tables and plots of the documentation from the stored results."""
