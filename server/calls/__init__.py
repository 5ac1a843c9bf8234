"""The parts behind the methods of a node in a program: submitting, waiting and their deadlines."""
