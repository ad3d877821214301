"""What a node tells of itself: log lines, histograms, vital signs and traces."""
