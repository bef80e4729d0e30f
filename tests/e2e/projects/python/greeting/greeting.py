TEXT = "hello from python\n"
