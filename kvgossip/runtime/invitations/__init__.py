"""Single-use invitations, which a new node redeems to obtain the cluster secret."""
