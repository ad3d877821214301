"""Commands that inspect the cluster's health and manage its membership."""
