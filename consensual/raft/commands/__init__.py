"""What a command is: its processor, its parameters, and its conditional form."""
