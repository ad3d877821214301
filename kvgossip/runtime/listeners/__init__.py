"""What all client ports share: accepting connections, and ending them in order."""
