"""Applies the account rules of ``security/auth``, which defines their terms, to a running node.

In reading order: ``enforcement`` keeps the accounts that the node accepts up to date, ``ledger_rows`` stores
the ledger of replicated accounts, and ``ledger_sync`` exchanges its changes directly with peers.
"""
