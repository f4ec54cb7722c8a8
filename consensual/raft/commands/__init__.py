"""What a command is: its handler, its parameters, and its conditional form."""
