"""Numbers that clients add to, and when numbers, sets and maps end as a whole."""
