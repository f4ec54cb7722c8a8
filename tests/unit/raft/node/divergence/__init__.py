"""How nodes notice that their states differ."""
