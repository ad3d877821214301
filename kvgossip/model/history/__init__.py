"""The history of keys: records of versions, the policies that ask for them, and what follows from them."""
